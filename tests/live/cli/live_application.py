"""Applications under twistd: `--app`, `--config` and the `.tac` example."""

import contextlib
import http.client
import json
import re
import sys
import urllib.request
from typing import Any

import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, free_port, is_listening, twisted_command, wait_until
from twisted_p2p import Network

APPLICATION = """
async def setup(node):
    was_ready = node.when_ready().called
    node.on_direct(lambda request: iter([was_ready, node.about(node.peer)["nick"]]))
    try:
        await node.when_ready()
        print("application is ready")
        async for message in node.messages():
            pass
    finally:
        print("application has ended")
"""


def p2p(peers: Peers, *arguments: str) -> str:
    """Run a command that must succeed, and return its output."""
    command = peers.process(sys.executable, "-m", "twisted_p2p", *arguments)
    assert command.wait_end() == 0, command.output
    return command.stdout


@pytest.mark.real_start
def test_application_in_a_configuration_file_runs_before_the_join_and_ends_with_the_peer(peers: Peers) -> None:
    folder, port = peers.folder / "coin", free_port()
    folder.mkdir()
    (folder / "coin.py").write_text(APPLICATION)
    (folder / "peer.toml").write_text('genesis = true\napp = "coin:setup"\ndata-dir = "data"\nabout.nick = "ann"\n')
    peer = peers.process(*twisted_command("twistd", "-n", "p2p", "--config", "coin/peer.toml", "--port", str(port)))
    peer.wait_output("application is ready")
    with Network() as caller:
        caller.join_network("127.0.0.1", port, timeout=TIMEOUT)
        assert [*caller.ask_stream(caller.connections[0]["peer"], None)] == [False, "ann"]
    p2p(peers, "leave", "--data-dir", "coin/data")
    assert peer.wait_end() == 0, peer.output
    assert "application has ended" in peer.output
    assert "Traceback" not in peer.output


@pytest.mark.real_start
def test_command_skips_the_collections_at_its_exit_unless_it_has_run_an_application(peers: Peers) -> None:
    (peers.folder / "coin.py").write_text("def setup(node):\n    raise KeyError('wallet')\n")
    program = (
        "import atexit, gc, runpy; atexit.register(lambda: print('frozen:', gc.get_freeze_count() > 1_000)); "
        "runpy.run_module('twisted_p2p', run_name='__main__')"
    )
    for words, expected in ("--version", True), ("run --genesis --port 0 --no-console --app coin:setup", False):
        command = peers.process(sys.executable, "-c", program, *words.split(), name=str(expected))
        command.wait_end()
        assert f"frozen: {expected}" in command.output


@pytest.mark.real_start
def test_failing_application_exits_with_1_and_its_traceback(peers: Peers) -> None:
    (peers.folder / "coin.py").write_text("def setup(node):\n    raise KeyError('wallet')\n")
    peer = peers.process(*twisted_command("twistd", "-n", "p2p", "--genesis", "--port", "0", "--app", "coin:setup"))
    assert peer.wait_end() == 1, peer.output
    assert "KeyError: 'wallet'" in peer.stderr


@pytest.mark.real_start
def test_tac_example_has_a_page_and_metrics_and_obeys_the_p2p_command(peers: Peers) -> None:
    port, web_port = str(free_port()), free_port()
    source = (ROOT / "docs" / "examples" / "peer.tac").read_text(encoding="utf-8")
    ports = {"5050": port, "8080": str(web_port)}  # replaced in one pass, because `port` may be 18080
    (peers.folder / "peer.tac").write_text(re.sub("5050|8080", lambda found: ports[found[0]], source))
    peer = peers.process(*twisted_command("twistd", "-ny", "peer.tac"))
    peer.wait_for(lambda: is_listening(web_port), "the web port")
    url = f"http://127.0.0.1:{web_port}/"
    for path, expected in (("", b"<html"), ("metrics", b"# TYPE")):
        with urllib.request.urlopen(f"http://127.0.0.1:{web_port}/{path}", timeout=TIMEOUT) as response:
            assert expected in response.read()
    status = json.loads(p2p(peers, "status", "--json"))
    assert (status["network"], status["page"]) == ("echo", url)
    with Network(network="echo") as caller:
        caller.join_network("127.0.0.1", port, timeout=TIMEOUT)
        assert caller.ask(status["peer"], "hello", topic="echo") == "hello"
    p2p(peers, "leave", "--data-dir", "echo.data")
    assert peer.wait_end() == 0, peer.output
    assert "Traceback" not in peer.output


ENDING_APPLICATION = """
import atexit, sys
from twisted.internet import reactor

async def setup(node):
    global unflushed
    unflushed = open("result", "w")
    unflushed.write("saved")
    atexit.register(lambda: unflushed.write(" at exit"))
    reactor.addSystemEventTrigger("after", "shutdown", atexit.register, lambda: unflushed.write(" once"))
    await node.when_ready()
    print("application is ready", flush=True)
    async for message in node.messages():
        {ending}
"""
RUNNERS = {
    "run": (sys.executable, "-m", "twisted_p2p", "run"),
    "twistd": twisted_command("twistd", "-n", "p2p"),
    "twist": twisted_command("twist", "p2p"),
}


def start_ending_application(peers: Peers, runner: str, ending: str) -> tuple[Any, int, int]:
    """Start a peer whose application runs `ending` at the first message. Return it, its port and its web port."""
    port, web_port = free_port(), free_port()
    (peers.folder / "coin.py").write_text(ENDING_APPLICATION.format(ending=ending))
    (peers.folder / "peer.toml").write_text(f'genesis = true\napp = "coin:setup"\nport = {port}\nweb = {web_port}\n')
    peer = peers.process(*RUNNERS[runner], "--config", "peer.toml")
    peer.wait_output("application is ready")
    return peer, port, web_port


@pytest.mark.real_start
@pytest.mark.parametrize("runner", RUNNERS)
def test_sys_exit_leaves_the_network_and_sets_the_exit_code(peers: Peers, runner: str) -> None:
    peer, port, _ = start_ending_application(peers, runner, "sys.exit(3)")
    kinds = []
    with Network() as other:
        other.on_change(lambda changed: kinds.append(changed.kind.value))
        other.join_network("127.0.0.1", port, timeout=TIMEOUT)
        other.broadcast("end")
        assert peer.wait_end() == 3, peer.output
        wait_until(lambda: "left" in kinds, "the peer to leave")
    assert "Traceback" not in peer.output
    if runner != "run":  # the process ends without Python's own clean-up
        assert (peers.folder / "result").read_text() == "saved once at exit"


@pytest.mark.real_start
@pytest.mark.parametrize(
    ("ending", "cause"),
    [("raise KeyError('wallet')", "KeyError: 'wallet'"), ("await node.stopService()", "stopped its")],
)
def test_dead_application_makes_the_peer_unready_and_status_says_why(peers: Peers, ending: str, cause: str) -> None:
    peer, port, web_port = start_ending_application(peers, "run", ending)

    def get(path: str) -> tuple[int, str]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", web_port, timeout=TIMEOUT)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    with Network() as other:
        other.join_network("127.0.0.1", port, timeout=TIMEOUT)
        wait_until(lambda: get("/readyz")[0] == 200, "readiness")
        other.broadcast("end")
        wait_until(lambda: get("/readyz")[0] == 503, "the loss of readiness")
        wait_until(lambda: "stop" not in ending or not other.connections, "the node to leave")
    assert {"p2p_ready 0.0", 'p2p_warning{code="app-failed"} 1.0'} <= {*get("/metrics")[1].splitlines()}
    for command in ("status", "doctor"):
        result = peers.process(sys.executable, "-m", "twisted_p2p", command, "--config", "peer.toml")
        assert result.wait_end() == 1, result.output
        assert cause in result.stdout
    p2p(peers, "leave", "--config", "peer.toml")
    assert peer.wait_end() == 0, peer.output
    assert peer.output.count("Traceback") == ("raise" in ending), peer.output


@pytest.mark.real_start
def test_member_restarts_with_its_identity_and_options_after_a_key_rotation(peers: Peers) -> None:
    key, old, new = peers.folder / "network.key", "a1b2c3d4" * 5 + "\n", "0f9e8d7c" * 5 + "\n"
    key.touch(0o600)
    key.write_text(old)
    (peers.folder / "coin.py").write_text("async def setup(node): print('application runs', flush=True)")
    with Network(genesis=True, data_dir=peers.folder / "founder", network_key_file=key) as founder:

        def run_member(*words: str) -> str:
            member = peers.process(*RUNNERS["run"], *words)
            member.wait_output("application runs")
            wait_until(lambda: founder.connections, "the member to connect")
            peer: str = founder.connections[0]["peer"]
            wait_until(lambda: founder.about(peer) == {"nick": "bob"}, "the member's nickname")
            member.wait_output("Joined the network")
            # After a restart, the nickname may come from the old record, and the port is 0 until the new one arrives.
            [port] = wait_until(lambda: [each["port"] for each in founder.connections if each["port"]], "its port")
            p2p(peers, "leave", "--port", str(port))
            assert member.wait_end() == 0, member.output
            wait_until(lambda: not founder.connections, "the member to leave")
            return peer

        first = run_member("--join", founder.invite(name="bob"), "--about", "nick=bob", "--app", "coin:setup")
        for keys in (old + new, new + old, new):
            key.write_text(keys)
            founder.reload()
        assert run_member("--join", founder.invite()) == first
        assert run_member() == first
