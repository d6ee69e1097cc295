"""Short-lived programs, beside a peer whose log has many messages. The figures are per run of a program."""

import sys

from tests.bench.broker import HOST
from tests.bench.operations.inputs import batches
from tests.bench.operations.programs import P2P, Daemon, run, start_redis
from tests.bench.operations.trial import Trial

STORED, RUNS = 50_000, 3


def repeat(trial: Trial, operation: str, *command: str) -> None:
    run(*command)  # fills the caches
    with trial.timed(operation, RUNS, beside=trial.scaled(STORED)):
        for _ in range(RUNS):
            run(*command)


def measure(trial: Trial) -> None:
    daemon = Daemon(trial, "a", "--genesis")
    for batch in batches(trial.inputs.records(trial.scaled(STORED)), 1000):
        daemon.call("POST", "/api/messages", {"values": batch})
    Daemon(trial, "b", "--join", daemon.address)
    for words in ("status",), ("send", "hello"), ("set", "d", "k", "v"), ("get", "d", "k"):
        repeat(trial, f"p2p {words[0]}", *P2P, *words, "--data-dir", "a")
    load = "from twisted_p2p import Network"
    repeat(trial, "import", sys.executable, "-c", load)
    program = f"{load}\nwith Network() as peer: peer.join_network({HOST!r}, {daemon.port}); peer.broadcast(1)"
    repeat(trial, "join, send, stop", sys.executable, "-c", program)


def measure_rival(trial: Trial) -> None:
    repeat(
        trial, "p2p status", sys.executable, "-c", f"import redis; redis.Redis({HOST!r}, {start_redis(trial)}).info()"
    )
    repeat(trial, "import", sys.executable, "-c", "import redis")
    trial.reuse("p2p status", "p2p send", "p2p set", "p2p get", "join, send, stop")
