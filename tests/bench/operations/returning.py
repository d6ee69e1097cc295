"""A subscription that resumes with unread messages, and a peer that returns after three weeks."""

import inspect
import sys
import time

from tests.bench.broker import HOST
from tests.bench.operations.inputs import Inputs
from tests.bench.operations.programs import run, start_peer
from tests.bench.operations.trial import CPU, TIMEOUT, WALL, Trial, take
from tests.live.processes import free_port
from twisted_p2p import Config, Network

UNREAD, MISSED, SENDERS = 100_000, 100_000, 4
ABSENCE_SECONDS = 21 * 86_400
PAST_PROGRAM = f"""
import sys, time

real_time = time.time
time.time = lambda: real_time() - {ABSENCE_SECONDS}

from twisted_p2p.system import machine

machine.boot_id = lambda: "0" * 12

from tests.bench.operations.returning import play_absence

play_absence(*map(int, sys.argv[1:]))
"""
"""Plays the absence on machines that have been off since. The clock is set back first, because imports bind it."""
RESUMING, RETURNING = "a subscription with unread messages", "a peer after three weeks"


def measure_subscription(trial: Trial) -> None:
    count = trial.scaled(UNREAD)
    if "resume" not in inspect.signature(Network.subscribe).parameters:
        trial.report(RESUMING, CPU, count, None)
        return
    bursts = trial.inputs.bursts(trial.inputs.records(count))
    sender, reader = start_peer(trial), start_peer(trial, "reader")
    reader.subscribe("t")
    reader.join_network(HOST, sender.port)
    for burst in bursts:
        sender.broadcast_all(burst, "t")
    take(reader.messages(after=0, timeout=TIMEOUT), count)
    reader.stop()
    sender.stop()
    with trial.timed(RESUMING, count):
        reader = start_peer(trial, "reader")
        take(reader.subscribe("t", timeout=TIMEOUT), count)
    reader.stop()


def play_absence(port: int, count: int, seed: int) -> None:
    """Let a laptop join a server and stop. Senders then join, broadcast `count` messages in total, and leave."""
    inputs = Inputs(seed)
    bursts = inputs.bursts(inputs.records(count))
    with Network(HOST, port=port, data_dir="server", genesis=True) as server:
        with Network(HOST, data_dir="laptop") as laptop:
            laptop.join_network(HOST, port)
            laptop.subscribe("t")
        for number in range(SENDERS):
            with Network(HOST) as sender:
                sender.join_network(HOST, port)
                for burst in bursts[number::SENDERS]:
                    sender.broadcast_all(burst, "t")
        take(server.messages(after=0, timeout=TIMEOUT), count)


def measure_peer(trial: Trial) -> None:
    count, port = trial.scaled(MISSED), free_port()
    if Config().retention_age < ABSENCE_SECONDS:
        for unit in CPU, WALL:
            trial.report(RETURNING, unit, count, None)
        return
    run(sys.executable, "-c", PAST_PROGRAM, str(port), str(count), str(trial.inputs.random.getrandbits(32)))
    trial.stack.enter_context(Network(HOST, port=port, data_dir="server", genesis=True))
    with trial.timed(RETURNING, count, WALL):
        laptop = start_peer(trial, "laptop")
        messages = laptop.subscribe("t", timeout=TIMEOUT)
        laptop.join_network(HOST, port)
        take(messages, count)
    assert time.time() - next(laptop.messages(after=0, timeout=0)).time > ABSENCE_SECONDS


def measure(trial: Trial) -> None:
    measure_subscription(trial)
    measure_peer(trial)
