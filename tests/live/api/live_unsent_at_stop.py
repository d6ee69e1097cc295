"""Programs and commands without a data directory wait for their unsent messages, and report what they discard.

The receiver is suspended in place of a slow line, and the sender's timeouts are too long to notice that.
"""

import signal
import sys
import time

import pytest

from tests.live.patient import DEFINE_PATIENT
from tests.live.processes import Peers, Process, TwistdPeer, free_port

WAITING = "This peer is stopping, and waits until another peer has its last 3 messages."
DISCARDED = "This peer has stopped, and discarded 3 messages that no other peer has confirmed: the wait was ended."
PRELUDE = f"""
{DEFINE_PATIENT}
import asyncio, signal, sys, time
from twisted_p2p import AsyncNetwork, Network, Node
signal.signal(signal.SIGINT, signal.default_int_handler)
config = attrs.evolve(PATIENT, leave_timeout=0.5, ping_timeout=600, probe_timeout=600)
settings = dict(join=[sys.argv[1]], config=config)
def pause():
    print("joined", flush=True)
    input()
"""
BLOCKING = """
peer = Network(**settings)
peer.start()
peer.when_caught_up()
pause()
peer.broadcast_all(["a", "b", "c"])
"""
ASYNCIO = """
async def main():
    async with AsyncNetwork(**settings) as peer:
        await peer.when_caught_up()
        pause()
        await peer.broadcast_all(["a", "b", "c"])
        {}
asyncio.run(main())
"""
TWISTED = """
from twisted.internet import reactor
node = Node(reactor, **settings)
node.startService()
def send(_):
    pause()
    node.broadcast_all(["a", "b", "c"])
    reactor.stop()
node.when_ready().addCallback(lambda _: node.when_caught_up()).addCallback(send)
reactor.addSystemEventTrigger("before", "shutdown", node.stopService)
reactor.run()
"""
WAITS = {"stop": BLOCKING + "peer.stop()", "exit": BLOCKING, "asyncio": ASYNCIO.format("pass"), "twisted": TWISTED}


def send_to_suspended_peer(peers: Peers, program: str) -> tuple[TwistdPeer, Process]:
    receiver = peers.genesis()
    sender = peers.process(sys.executable, "-c", PRELUDE + program, receiver.address)
    sender.wait_output("joined")
    receiver.send_signal(signal.SIGSTOP)
    sender.say("")
    return receiver, sender


def test_wait_outlasts_the_watchdog_of_the_stopping_thread(peers: Peers) -> None:
    shorten = "import twisted_p2p.threaded.node_thread as module; module.STOP_TIMEOUT = 2"
    receiver, sender = send_to_suspended_peer(peers, shorten + BLOCKING)
    sender.wait_output(WAITING)
    time.sleep(4)
    assert sender.popen.poll() is None
    receiver.send_signal(signal.SIGCONT)
    receiver.wait_messages("a", "b", "c")
    assert sender.wait_end() == 0
    assert "discarded" not in sender.stderr


@pytest.mark.parametrize("api", WAITS)
def test_ctrl_c_ends_the_wait_with_a_visible_warning(api: str, peers: Peers) -> None:
    _, sender = send_to_suspended_peer(peers, WAITS[api])
    sender.wait_output(WAITING)
    sender.send_signal(signal.SIGINT)
    sender.wait_end()
    assert sender.stderr.count(DISCARDED) == 1
    assert "ReactorNotRunning" not in sender.stderr


SLEEP = "print('sent', flush=True); time.sleep(600)"
RUNS = {
    "exit": BLOCKING + SLEEP,
    "with": BLOCKING + f"with contextlib.ExitStack() as stack: stack.callback(peer.stop); {SLEEP}",
    "asyncio": ASYNCIO.format("print('sent', flush=True); await asyncio.sleep(600)"),
    "twisted": TWISTED.replace("reactor.stop()", "print('sent', flush=True)"),
}
EXIT_ON_SIGTERM = "import contextlib; signal.signal(signal.SIGTERM, lambda *_: sys.exit())"


@pytest.mark.parametrize("api", RUNS)
def test_second_sigterm_ends_the_wait(api: str, peers: Peers) -> None:
    _, sender = send_to_suspended_peer(peers, EXIT_ON_SIGTERM + RUNS[api])
    sender.wait_output("sent")
    sender.send_signal(signal.SIGTERM)
    sender.wait_output(WAITING)
    sender.send_signal(signal.SIGTERM)
    sender.wait_end()
    assert sender.stderr.count(DISCARDED) == 1
    assert "Traceback" not in sender.stderr


SIGNAL_DURING_STOP = """
config = attrs.evolve(config, leave_timeout=1)
settings.update(config=config)
def forward_copy(node, *arguments, stop=Node.stopService, **options):
    Node.stopService = stop
    stopping = stop(node, *arguments, **options)
    signal.pthread_kill(threading.main_thread().ident, {})
    return stopping
Node.stopService = forward_copy
"""
"""Sends the copy of a signal when the node begins to stop. A copy from the test could be late on a busy machine."""


@pytest.mark.parametrize(("api", "name"), [*((api, "SIGTERM") for api in RUNS), ("asyncio", "SIGINT")])
def test_forwarded_copy_of_a_signal_does_not_end_the_wait(api: str, name: str, peers: Peers) -> None:
    wrapper = "; import threading" + SIGNAL_DURING_STOP.format(f"signal.{name}")
    receiver, sender = send_to_suspended_peer(peers, EXIT_ON_SIGTERM + wrapper + RUNS[api])
    sender.wait_output("sent")
    sender.send_signal(signal.Signals[name])
    sender.wait_output(WAITING)
    receiver.send_signal(signal.SIGCONT)
    receiver.wait_messages("a", "b", "c")
    sender.wait_end()
    assert "discarded" not in sender.stderr


@pytest.mark.parametrize("api", ["stop", "twisted"])
def test_first_sigterm_does_not_end_a_wait_that_the_program_has_begun(api: str, peers: Peers) -> None:
    receiver, sender = send_to_suspended_peer(peers, EXIT_ON_SIGTERM + WAITS[api])
    sender.wait_output(WAITING)
    sender.send_signal(signal.SIGTERM)
    time.sleep(1)
    receiver.send_signal(signal.SIGCONT)
    receiver.wait_messages("a", "b", "c")
    sender.wait_end()
    assert "discarded" not in sender.stderr


@pytest.mark.parametrize(
    "program",
    [BLOCKING + "peer.stop(timeout=1)", ASYNCIO.format("await peer.stop(timeout=1)")],
    ids=["stop", "asyncio"],
)
def test_timeout_ends_the_wait_without_an_exception(program: str, peers: Peers) -> None:
    _, sender = send_to_suspended_peer(peers, program)
    assert sender.wait_end() == 0
    assert DISCARDED in sender.stderr


@pytest.mark.parametrize("ending", ["Ctrl-C", "--timeout", "--group", "delivery"])
def test_commands_wait_and_fail_if_messages_are_discarded(ending: str, peers: Peers) -> None:
    def p2p(*words: str) -> Process:
        return peers.process(sys.executable, "-m", "twisted_p2p", *words, "--port", port)

    port, config = str(free_port()), peers.folder / "peer.toml"
    config.write_text("[protocol]\nping_timeout = 600\nprobe_timeout = 600\nleave_timeout = 0.5\n", encoding="utf-8")
    group = ["--group", "photos"] * (ending == "--group")
    receiver = peers.genesis(*group)
    receiver.wait("ready")
    sender = p2p("run", "--ephemeral", "--config", str(config), "--join", receiver.address, *group)
    sender.wait_output("Joined the network")
    sender.wait_for(lambda: p2p("send", "hello", *group).wait_end() == 0, "a first delivery")
    receiver.send_signal(signal.SIGSTOP)
    sending = p2p("send", "--lines", "--timeout", "0.1", *group)
    sending.say("a", "b", "c")
    sending.end_input()
    assert sending.wait_end() == 1
    leaving = p2p("leave", *group)
    leaving.wait_output("Waiting until another peer has this peer's last messages.")
    if ending == "delivery":
        receiver.send_signal(signal.SIGCONT)
        assert (leaving.wait_end(), sender.wait_end()) == (0, 0)
        receiver.wait_messages("a", "b", "c")
        return
    if ending == "Ctrl-C":
        sender.send_signal(signal.SIGINT)
    else:
        assert p2p("leave", "--timeout", "0", *group).wait_end() == 1
    assert leaving.wait_end() == 1
    assert "and discarded 3 messages that no other peer has confirmed." in leaving.stderr
    if not group:
        assert sender.wait_end() == 1
        assert DISCARDED in sender.stderr
        assert "Traceback" not in sender.stderr
