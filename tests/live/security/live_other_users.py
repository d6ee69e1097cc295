"""What another user of the machine gets by default: nothing through the web port, the default address or the files."""

import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.live.manual.reader import Machine
from tests.live.netlab import Lab, available
from tests.live.processes import Peers, Process, wait_until

LOGIN_USER, SERVICE_USER, CONTAINER_USER = 4242, 61200, 10001
LISTENER = """
import os, socket
os.setuid({uid})
server = socket.create_server(("127.0.0.1", 5050))
print("listening", flush=True)
server.accept()
print("dialled", flush=True)
"""
PAGE = """
import sys
from twisted_p2p import Network

with Network(genesis=True) as peer:
    peer.open_page(8080)
    print(peer.open_page(8081, token_file="site/access"))
    try:
        peer.share("site")
    except Exception as error:
        print(error, flush=True)
    sys.stdin.read()
"""
TUNNEL = """
from twisted_p2p import CannotListen, Network, P2PError

with Network(genesis=True) as server, Network() as client:
    client.join_network(*server.address)
    server.serve_tunnel("early", 8080, allow=[client.id])
    server.open_page(8080)
    server.open_page(8081, token_file="access")
    server.serve_tunnel("guarded", 8081, allow=[client.id])
    try:
        server.serve_tunnel("late", 8080, allow=[client.id])
    except CannotListen as error:
        print(error)
    for name in "early", "guarded":
        try:
            client.open_tunnel(server.id, name).close()
        except P2PError:
            print(name, "is refused")
print("done", flush=True)
"""
TOKEN = "0123456789abcdef"


@pytest.fixture
def machine(peers: Peers) -> Iterator[Machine]:
    if reason := available():
        pytest.skip(reason)
    with Lab(hosts=1) as lab:
        yield Machine(lab.hosts[0], peers)
        peers.destroy()


def started(process: Process, text: str = " is up") -> Process:
    process.wait_output(text)
    return process


def status_code(machine: Machine, uid: int, *words: str) -> str:
    """Return the status of a request by another user."""
    curl = "curl", "-qs", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", *words
    command = *machine.host.command, "setpriv", f"--reuid={uid}", *curl
    return subprocess.run(command, capture_output=True, text=True, cwd="/").stdout


@pytest.mark.skipif(not (shutil.which("curl") and shutil.which("setpriv")), reason="needs curl and setpriv")
def test_web_port_serves_another_user_only_with_the_token_which_no_folder_publishes(machine: Machine) -> None:
    machine.run(f"mkdir site; umask 077; echo {TOKEN} > site/access")
    program = started(machine.start_program(PAGE), "access may hold secrets")
    assert f"8081/#{TOKEN}" in program.stdout
    plain, guarded = (f"http://127.0.0.1:{port}/api/status" for port in (8080, 8081))
    assert [status_code(machine, uid, plain) for uid in (0, LOGIN_USER)] == ["200", "403"]
    assert status_code(machine, LOGIN_USER, guarded) == "401"
    assert status_code(machine, LOGIN_USER, guarded, "-H", f"P2P-Token: {TOKEN}") == "200"


def test_default_address_of_another_login_user_is_not_dialled(machine: Machine) -> None:
    listener = started(machine.start_program(LISTENER.format(uid=LOGIN_USER)), "listening")
    peer = started(machine.start("p2p run --ephemeral"), "creates the network")
    assert "--join 127.0.0.1:5050" in peer.output
    assert "dialled" not in listener.output


@pytest.mark.parametrize("uid", [SERVICE_USER, CONTAINER_USER])
def test_default_address_of_a_service_is_dialled(machine: Machine, uid: int) -> None:
    listener = started(machine.start_program(LISTENER.format(uid=uid)), "listening")
    machine.start("p2p run --ephemeral")
    listener.wait_output("dialled")


def test_events_file_and_archive_are_private_and_the_key_files_are_not_shared(machine: Machine) -> None:
    machine.run(f"mkdir site; umask 077; echo {TOKEN * 4} | tee site/k > site/t")
    options = "--genesis --data-dir data --events events --network-key-file site/k --web 0 --web-token-file site/t"
    started(machine.start(f"umask 0; exec {sys.executable} -m twisted_p2p archive sqlite:///db {options}"))
    wait_until((machine.folder / "db-wal").exists, "the database")
    assert {stat.S_IMODE((machine.folder / name).stat().st_mode) for name in ("events", "db", "db-wal")} == {0o600}
    machine.run("p2p group join team --data-dir data")
    for group in "", "--group team":
        started(machine.start(f"p2p share site --data-dir data {group}"), "k, t may hold secrets")


def test_tunnel_serves_the_peers_web_port_only_if_that_has_a_token(machine: Machine) -> None:
    machine.run(f"umask 077; echo {TOKEN} > access")
    output = started(machine.start_program(TUNNEL), "done").stdout
    assert "--web-token-file" in output and "early is refused" in output and "guarded is refused" not in output


def test_command_shares_a_key_and_a_configuration_with_an_invitation_only_on_purpose(machine: Machine) -> None:
    machine.run(f"umask 077; echo {TOKEN * 4} > network.key")
    started(machine.start("p2p run --genesis --data-dir ann --network-key-file network.key"))
    machine.run("umask 077; echo \"join = '$(p2p invite --data-dir ann)'\" > settings")
    started(machine.start("p2p run --config settings --data-dir bob"))
    for name in "network.key", "settings":
        started(machine.start(f"p2p share {name} --data-dir bob"), f"{name} may hold secrets")
        machine.run(f"p2p share {name} --exclude '!{name}' --data-dir bob")
    started(machine.start("p2p share --once network.key"), "p2p fetch p2p:")
