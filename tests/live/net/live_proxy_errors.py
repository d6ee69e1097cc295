"""The commands behind Squid and `ssh -D`: joins, failures and credentials. `live_layouts.py` tests the features."""

import sys
from collections.abc import Iterator

import attrs
import pytest

from tests.live.gateways import SSHServer, start_squid
from tests.live.natlab import NatLab, available
from tests.live.processes import Peers

PASSWORD = "hunter/2"


@pytest.fixture
def lab(peers: Peers) -> Iterator[NatLab]:
    """Yield a relay on port 443, a host for the proxy, and an office that could also reach the relay directly."""
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(public=2, machines=[1]) as lab:
        peers.peer("--genesis", "--open", "--port", "443", "--ephemeral", host=lab.public[0]).wait("ready")
        yield lab
        peers.destroy()


def diagnose(peers: Peers, lab: NatLab, address: str, url: str, exit_code: int = 1) -> str:
    """Return the output of `p2p doctor --join` in the office, as one line."""
    words = "doctor", "--join", address, "--proxy", url
    doctor = peers.process(*lab.lans[0][0].command, sys.executable, "-m", "twisted_p2p", *words)
    assert doctor.wait_end() == exit_code, doctor.output
    assert "hunter" not in doctor.output
    return " ".join(doctor.stdout.split())


def test_squid_resolves_names_and_its_refusals_are_explained(peers: Peers, lab: NatLab) -> None:
    relay = lab.public[0].address
    anonymous = start_squid(peers, lab.public[1], ("ann", PASSWORD), {"relay.test": relay})
    url = anonymous.replace("//", "//ann:hunter%2F2@")
    settings = peers.folder / "peer.toml"
    settings.touch(0o600)
    settings.write_text(f'proxy = "{url}"\njoin = "relay.test:443"\n', encoding="utf-8")
    peer = peers.peer("--config", str(settings), host=lab.lans[0][0])
    peer.wait_output("Joined the network")
    assert "missing or wrong" in diagnose(peers, lab, f"{relay}:443", anonymous.replace("//", "//ann:hunter3@"))
    assert "allow only port 443" in diagnose(peers, lab, f"{relay}:5050", url)
    assert "Cannot connect to the proxy" in diagnose(peers, lab, f"{relay}:443", url + "0")
    peer.wait_output("it participates through 1 relay")
    peer.stop()
    assert "hunter" not in peer.output + peer.events_path.read_text(encoding="utf-8")
    assert "--lan" not in peer.output


def test_ssh_resolves_names_and_its_failures_are_explained(peers: Peers, lab: NatLab) -> None:
    peers.peer("--genesis", "--open", "--ephemeral", host=attrs.evolve(lab.public[1], options=())).wait("ready")
    url = SSHServer(peers, lab.public[1]).socks_proxy(lab.lans[0][0])
    assert "this machine can join" in diagnose(peers, lab, "localhost:5050", url, exit_code=0)
    assert "The proxy cannot reach" in diagnose(peers, lab, f"{lab.public[0].address}:5050", url)
    assert "http:// or socks5://" in diagnose(peers, lab, f"{lab.public[0].address}:443", url.replace("socks5", "http"))
