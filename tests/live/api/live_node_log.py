"""Where the log lines of a `Node` and of the commands appear."""

import sys

import pytest

from tests.live.processes import Peers, free_port, twisted_command, wait_until

NODE = """
from twisted.application.service import Application
from twisted.internet import reactor
from twisted.logger import Logger
from twisted_p2p import Node
node = Node(reactor, genesis=True)
Logger(namespace="p2p").warn("before the start")
reactor.callLater(0, node.log.warn, "after the start")
reactor.callLater(0, reactor.stop)
"""
ASYNCIO_NODE = """
import asyncio
from twisted.internet import asyncioreactor
loop = asyncio.SelectorEventLoop()
asyncioreactor.install(loop)
from twisted.internet import reactor
from twisted_p2p import Node
async def main():
    node = Node(reactor, genesis=True)
    node.startService()
    node.log.warn("a warning")
    await asyncio.sleep(0.01)
    await node.stopService().asFuture(loop)
loop.run_until_complete(main())
"""


def test_warnings_of_a_node_appear_once_with_and_without_twistd(peers: Peers) -> None:
    tac = peers.folder / "node.tac"
    tac.write_text(NODE + "application = Application('a')\nnode.setServiceParent(application)", encoding="utf-8")
    plain = peers.process(sys.executable, "-c", NODE + "node.startService()\nreactor.run()", name="plain")
    hosted = peers.process(*twisted_command("twistd", "--pidfile=", "-ny", str(tac)), name="hosted")
    for program in (plain, hosted):
        assert program.wait_end() == 0, program.output
        assert [program.output.count(f"{when} the start") for when in ("before", "after")] == [1, 1], program.output
    assert "#warn] before the start" in hosted.output


@pytest.mark.parametrize("runner", [("twistd", "-n"), ("twist", "--log-format=text")])
def test_log_level_applies_under_twistd_and_twist(peers: Peers, runner: tuple[str, ...]) -> None:
    options = "p2p", "--no-console", "--plaintext", "--join", f"127.0.0.1:{free_port()}", "--log-level"
    debug = peers.process(*twisted_command(*runner, *options, "debug"), name="debug")
    warn = peers.process(*twisted_command(*runner, *options, "warn"), name="warn")
    wait_until(lambda: "Dial 1 cannot connect: refused" in debug.output and "NOT ENCRYPTED" in warn.output, "log lines")
    assert "[p2p#info]" in debug.output and debug.output.count("NOT ENCRYPTED") == 1
    assert "[p2p#info]" not in warn.output and "#debug]" not in warn.output


def test_warnings_appear_if_asyncio_runs_the_loop_without_reactor_run(peers: Peers) -> None:
    program = peers.process(sys.executable, "-c", ASYNCIO_NODE, name="asyncio")
    assert (program.wait_end(), program.output.count("a warning")) == (0, 1), program.output
