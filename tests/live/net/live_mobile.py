"""Peers on a line that fades, loses packets and queues deeply, and `METERED` peers behind a forgetful NAT."""

import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.bench.versions import checkout
from tests.live import mobile, natlab, netlab
from tests.live.processes import Host, Process
from tests.released import PREVIOUS

Start = Callable[..., Process]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Yield a function that starts a peer with a group and a folder. The first peer is the server."""
    peers = dict[Host, Process]()

    def start_peer(host: Host, profile: str = "LAN", release: str = "") -> Process:
        code = ["env", f"PYTHONPATH={checkout(release, tmp_path / release)}"] if release else []
        seed = next((each.address for each in peers), "-")
        command = [*host.command, *code, sys.executable, mobile.__file__, profile, seed, "group", "folder"]
        peers[host] = Process(command, tmp_path, f"peer{len(peers)}")
        peers[host].wait_output("started")
        return peers[host]

    yield start_peer
    for peer in peers.values():
        peer.destroy()


def run(peer: Process, command: str) -> None:
    peer.say(command)
    peer.wait_output(f"{command} done", 2 * mobile.TIMEOUT)


def use_all_features(server: Process, client: Process) -> None:
    run(server, "publish")
    run(client, "use")
    client.wait_output("followed")
    server.wait_output("received broadcast")
    server.wait_output("received group broadcast")
    run(server, "read")


def test_all_features_survive_a_fade_of_ten_seconds(start: Start) -> None:
    if why_not := netlab.available():
        pytest.skip(why_not)
    with netlab.Lab(hosts=2, delay=0.04, jitter=0.01, loss=0.01, seed=1) as lab:
        lab.shape(lab.hosts[1], rate=125_000, queue=3.0)
        server, client = map(start, lab.hosts)
        run(client, "prepare")
        lab.fade(lab.hosts[1], seconds=10, pause=120)
        use_all_features(server, client)
        assert "event failed" not in server.stdout + client.stdout


@pytest.mark.parametrize("server_is_older", [False, True])
def test_idle_metered_peers_stay_connected_behind_a_forgetful_nat(
    start: Start, pytestconfig: pytest.Config, server_is_older: bool
) -> None:
    if why_not := natlab.available() if pytestconfig.getoption("--full") else "it takes six minutes; use --full":
        pytest.skip(why_not)
    with natlab.NatLab(public=3, machines=[1, 1]) as lab:
        for home in 0, 1:
            lab.forget_idle(home, seconds=120)
        public = [("METERED", ""), ("WAN", ""), ("LAN", PREVIOUS.name)][:: -1 if server_is_older else 1]
        peers = [start(host, *kind) for host, kind in zip(lab.public, public, strict=True)]
        peers += [start(host, "METERED") for (host,) in lab.lans]
        time.sleep(330)
        run(peers[-1], "prepare")
        use_all_features(peers[0], peers[-1])
        for peer in peers[1:-1]:
            peer.wait_output("followed")
        for peer in peers:
            assert "event failed" not in peer.stdout and "ping-timeout" not in peer.stdout, peer.output
