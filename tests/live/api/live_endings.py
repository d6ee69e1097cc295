"""Ends each kind of consumer in each way during its backlog, restarts it, and checks what reaches the user's code."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

from tests.live.manual.live_examples import page_block
from tests.live.processes import ROOT, TIMEOUT, python_environment, twisted_command
from tests.readers import ending_program
from tests.readers.ending_program import CONSUMERS, CRITICAL, GROUP, TOPIC
from tests.readers.endings import ENDINGS, POWER_FAILURES, Call, cut_power, violations
from twisted_p2p import Network

SENT = range(40)
COMMANDS = {
    "p2p run": [sys.executable, "-m", "twisted_p2p", "run"],
    "p2p run --events -": [sys.executable, "-m", "twisted_p2p", "run", "--events", "-"],
    "twistd": [*twisted_command("twistd"), "-n", "--logfile", "twistd.log", "p2p"],
}


@pytest.fixture
def alice():
    with Network() as peer:
        yield peer
        peer.stop(timeout=0)


def miss(alice, folder, values, has_group=False):
    """Let a peer join, and then miss some messages. Return a copy of its data directory."""
    sender = alice.group(GROUP) if has_group else alice
    with Network(data_dir=folder) as bob:
        bob.join_network(*alice.address)
        if has_group:
            sender.join_network()
            bob.group(GROUP).join_network()
    for start in range(0, len(values), 8):  # several bundles, so that a run ends inside one and before others
        sender.who_has(sender.broadcast_all(values[start : start + 8], TOPIC)[-1], timeout=0)
    return shutil.copytree(folder, folder.with_name("earlier"))


def steps_of(process):
    return [json.loads(line) for line in process.stdout.splitlines(keepends=True) if line.endswith("\n")]


def calls_of(steps):
    return [
        Call(step[1], step[2], ["end", step[1]] in steps[index : index + 2])
        for index, step in enumerate(steps)
        if step[0] == "begin"
    ]


def cells():
    for consumer in CONSUMERS:
        for ending in ENDINGS:
            if not (consumer.startswith("Node") and ending == "SIGTERM handler"):  # the reactor has its own
                yield consumer, ending


@pytest.mark.parametrize(("consumer", "ending"), [*cells()])
def test_each_message_is_handled_once_or_marked_or_in_a_gap(peers, alice, consumer, ending):
    folder = peers.folder / "bob"
    earlier = miss(alice, folder, [*SENT], has_group=consumer.endswith("group"))

    def start(ending):
        return peers.process(sys.executable, ending_program.__file__, consumer, ending, folder, str(alice.address[1]))

    first = start(ending)
    first.wait_end()
    before = steps_of(first)
    assert CRITICAL in [call.value for call in calls_of(before)], first.output
    if ending in POWER_FAILURES:
        folder = cut_power(ending, folder, earlier)
    second, last = start("none"), len(SENT)
    (alice.group(GROUP) if consumer.endswith("group") else alice).broadcast(last, TOPIC)
    second.wait_for(lambda: ["end", last] in steps_of(second), "the last message")
    after = steps_of(second)

    is_batch, gaps = consumer.endswith("on_messages"), [step for step in before + after if step[0] == "gap"]
    values = {step[3]: step[1] for step in before if step[0] == "begin"}
    # The gaps of a batch follow each other, and include messages whose cursors the program has not seen.
    skipped = range(values[gaps[0][1]], SENT.stop)[: len(gaps)] if gaps else ()
    may_mark = range(last + 1) if ending in POWER_FAILURES or is_batch else [CRITICAL] * (ending != "return")
    assert violations(SENT, [calls_of(before), calls_of(after)], skipped, may_mark) == []
    is_skipping = ending == "exception" and "loop" not in consumer
    assert is_batch or len(gaps) <= 1
    assert {reason for *_, reason in gaps} == ({"failed"} if is_skipping else set())


def shown_messages(data):
    """Parse the complete lines of a console or of `--events -`."""
    pattern = rb"^.*?item (\d+) .*\n"
    return [Call(int(found[1]), b"repeated" in found[0], True) for found in re.finditer(pattern, data, re.MULTILINE)]


@pytest.mark.parametrize("ending", ["Ctrl-C", "SIGTERM", "kill", "closed pipe", "power failure"])
@pytest.mark.parametrize("command", COMMANDS)
def test_command_with_a_blocked_output_shows_each_message_once_or_marked(tmp_path, alice, command, ending):
    sent, folder = range(600), tmp_path / "bob"  # several times the capacity of a pipe
    earlier = miss(alice, folder, [f"item {number} {'x' * 300}" for number in sent])

    def start():
        options = "--port", "0", "--data-dir", folder, "--join", "{}:{}".format(*alice.address)
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        return subprocess.Popen(
            [*COMMANDS[command], *options], cwd=tmp_path, env=python_environment(tmp_path), **streams
        )

    def read_until(process, number):
        data = b""
        while f"item {number} ".encode() not in data or not data.endswith(b"\n"):
            more = os.read(process.stdout.fileno(), 4096)
            assert more, "The command has ended."
            data += more
        return data

    with start() as first:
        try:
            before = read_until(first, CRITICAL)
            if ending == "power failure":
                shutil.copy(folder / "delivered", folder / "delivered.synced")
                before += read_until(first, 100) if b"item 100 " not in before else b""
            if ending == "closed pipe":  # What the pipe holds counts as shown, so read that first.
                first.send_signal(signal.SIGSTOP)
                os.waitpid(first.pid, os.WUNTRACED)
                os.set_blocking(first.stdout.fileno(), False)
                before += first.stdout.read() or b""
                first.stdout.close()
                first.send_signal(signal.SIGCONT)
            is_killed = ending in ("kill", "power failure")
            first.send_signal(signal.SIGKILL if is_killed else signal.SIGINT if ending == "Ctrl-C" else signal.SIGTERM)
            first.wait(TIMEOUT)
            before += b"" if first.stdout.closed else first.stdout.read()
        finally:
            first.kill()
    assert len(shown_messages(before)) < len(sent)
    if ending == "power failure":
        folder = cut_power(ending, folder, earlier)
    with start() as second:
        try:
            alice.broadcast(f"item {len(sent)} ", TOPIC)
            after = read_until(second, len(sent))
        finally:
            second.kill()
    shown = len(shown_messages(before))
    may_mark = range(shown - 20, shown + 20) if ending in ("Ctrl-C", "SIGTERM", "kill") else range(len(sent) + 1)
    assert violations(sent, [shown_messages(before), shown_messages(after)], (), may_mark) == []


def test_readme_example_gets_a_hundred_missed_messages_through_a_kill(peers, alice):
    """Runs the example's last block, which reads one message and exits, and then the same block as a loop."""
    block = page_block(ROOT / "README.md").rpartition("\n\n")[2]
    assert "print(next(blocks).value)" in block
    folder = peers.folder / "bob"
    miss(alice, folder, [*range(100)])
    prelude = f"""
import os, types
from twisted_p2p import Network
folder, alice = {str(folder)!r}, types.SimpleNamespace(address={alice.address!r})
def show(message, fatal):
    print(message.value, message.repeated, flush=True)
    if message.value == fatal:
        os.kill(os.getpid(), 9)
if True:
"""

    def run(reading):
        program = peers.process(sys.executable, "-c", prelude + block.replace("print(next(blocks).value)", reading))
        program.wait_end()
        return program.stdout.splitlines()

    assert run("print(next(blocks).value)") == ["0"]
    assert run("[show(each, 50) for each in blocks]") == [f"{number} False" for number in range(1, 51)]
    assert run("[show(each, 99) for each in blocks]") == ["50 True", *(f"{number} False" for number in range(51, 100))]


LOOP = """
import atexit, functools, signal, sys, threading
from twisted_p2p import Network

def loop(*_):
    for message in blocks:
        print(message.value, message.repeated, flush=True)
        if message.value == 1 and not message.repeated:
            interrupt()
        if message.value == 2:
            break

def handle(number, handler):
    signal.signal(number, handler)
    return lambda: signal.raise_signal(number)

def fail():
    raise RuntimeError("The handler has failed.")

peer = Network(data_dir=sys.argv[1])
peer.start()
blocks = peer.subscribe("blocks")
peer.join_network("127.0.0.1", int(sys.argv[2]))
"""
INTERRUPTED_LOOPS = {
    "SIGINT handler": "interrupt = handle(signal.SIGINT, lambda *_: sys.exit())\nwith peer: loop()",
    "handler that stops": "interrupt = handle(signal.SIGTERM, lambda *_: sys.exit(peer.stop()))\nwith peer: loop()",
    "wrapped handler": (
        "interrupt = handle(signal.SIGTERM, functools.partial(lambda number, frame: sys.exit()))\nwith peer: loop()"
    ),
    "no with block": "interrupt = handle(signal.SIGTERM, lambda *_: sys.exit())\nloop()",
    "own atexit handler": "interrupt = fail\natexit.register(peer.stop)\nloop()",
    "failed thread": "interrupt = fail\nwith peer: (thread := threading.Thread(target=loop)).start(); thread.join()",
}


@pytest.mark.parametrize("ending", INTERRUPTED_LOOPS)
def test_interrupted_loop_gets_its_message_again_although_the_stop_sees_no_error(peers, alice, ending):
    folder, outputs = peers.folder / "bob", []
    miss(alice, folder, [*range(3)])
    for _ in range(2):
        program = peers.process(sys.executable, "-c", LOOP + INTERRUPTED_LOOPS[ending], folder, str(alice.address[1]))
        program.wait_end()
        outputs.append(program.stdout.splitlines())
    assert outputs == [["0 False", "1 False"], ["1 True", "2 False"]], program.output


def test_loop_gets_its_backlog_if_the_peer_restarts_during_a_read(tmp_path, alice):
    def restart(_):
        if not restarts:
            restarts.append(bob.stop())
            bob.start()
            bob.when_caught_up()

    with Network(data_dir=tmp_path / "bob") as bob:
        restarts, blocks = [], bob.subscribe(TOPIC, type=int, timeout=0, on_gap=restart)
        bob.join_network(*alice.address)
        alice.who_has(alice.broadcast_all(["mismatched", 0, 1], TOPIC)[-1])
        bob.when_caught_up()  # Bob's thread sends the receipt just before it passes the messages to the subscription.
        assert [message.value for message in blocks] == [0, 1]
