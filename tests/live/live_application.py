"""Applications under twistd: `--app`, `--config` and the `.tac` example."""

from __future__ import annotations

import json
import socket
import sys
import urllib.request

import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, free_port, twisted_command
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
def test_failing_application_exits_with_1_and_its_traceback(peers: Peers) -> None:
    (peers.folder / "coin.py").write_text("def setup(node):\n    raise KeyError('wallet')\n")
    peer = peers.process(*twisted_command("twistd", "-n", "p2p", "--genesis", "--port", "0", "--app", "coin:setup"))
    assert peer.wait_end() == 1, peer.output
    assert "KeyError: 'wallet'" in peer.stderr


@pytest.mark.real_start
def test_tac_example_has_a_page_and_metrics_and_obeys_the_p2p_command(peers: Peers) -> None:
    port, web_port = str(free_port()), free_port()
    source = (ROOT / "docs" / "examples" / "peer.tac").read_text(encoding="utf-8")
    (peers.folder / "peer.tac").write_text(source.replace("5050", port).replace("8080", str(web_port)))
    peer = peers.process(*twisted_command("twistd", "-ny", "peer.tac"))

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", web_port)) == 0

    peer.wait_for(is_listening, "the web port")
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
