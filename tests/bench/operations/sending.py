"""Sending through a peer process: with the HTTP API, and with `p2p send --lines`."""

import json
from itertools import islice

from tests.bench.broker import HOST
from tests.bench.operations.inputs import batches
from tests.bench.operations.programs import P2P, Daemon, run, start_redis
from tests.bench.operations.trial import TIMEOUT, WALL, Trial

REQUESTS, POSTED, LINES, EVENT_LINES, DIRECT_LINES = 3000, 100_000, 200_000, 100_000, 10_000
BATCH = 1000


def send_lines(*options: str) -> None:
    with open("lines", "rb") as lines:
        run(*P2P, "send", "--lines", "--timeout", str(TIMEOUT), "--data-dir", "a", *options, stdin=lines)


def measure_http(trial: Trial) -> None:
    few, many = (trial.inputs.records(trial.scaled(count)) for count in (REQUESTS, POSTED))
    daemon = Daemon(trial, "a", "--genesis")
    with trial.timed("POST one", len(few)):
        for record in few:
            daemon.call("POST", "/api/messages", {"value": record})
    with trial.timed("POST 1,000", len(many)):
        for batch in batches(many, BATCH):
            daemon.call("POST", "/api/messages", {"values": batch})
    with trial.timed("PUT key", len(few)):
        for number, record in enumerate(few):
            daemon.call("PUT", f"/api/dictionaries/d/k{number}", record)
    with trial.timed("GET key", len(few)):
        for number in range(len(few)):
            daemon.call("GET", f"/api/dictionaries/d/k{number}")


def measure_http_rival(trial: Trial) -> None:
    import redis

    few, many = (trial.inputs.records(trial.scaled(count)) for count in (REQUESTS, POSTED))
    client = redis.Redis(HOST, start_redis(trial))
    with trial.timed("POST one", len(few)):
        for record in few:
            client.xadd("s", {"v": json.dumps(record)})
    with trial.timed("POST 1,000", len(many)), client.pipeline(transaction=False) as pipeline:
        for batch in batches(many, BATCH):
            for record in batch:
                pipeline.xadd("s", {"v": json.dumps(record)})
            pipeline.execute()
    with trial.timed("PUT key", len(few)):
        for number, record in enumerate(few):
            client.hset("d", f"k{number}", json.dumps(record))
    with trial.timed("GET key", len(few)):
        for number in range(len(few)):
            client.hget("d", f"k{number}")


def measure_lines(trial: Trial) -> None:
    count, to_events, direct = map(trial.scaled, (LINES, EVENT_LINES, DIRECT_LINES))
    sender = Daemon(trial, "a", "--genesis")
    Daemon(trial, "b", "--join", sender.address)
    trial.inputs.write_lines("lines", count)
    send_lines()  # uses up the burst allowance of the rate limits
    with trial.timed("--lines", count, WALL):
        send_lines()
    run(*P2P, "leave", "--data-dir", "b")
    Daemon(trial, "c", "--join", sender.address, "--history", "none", "--events", "events", "--about", "nick=c")
    trial.inputs.write_lines("lines", 1)
    with open("events", "rb") as events:
        send_lines("--wait-all")  # When this line has arrived, the join is over.
        trial.read_items(events.read, 1, is_file=True)
        trial.inputs.write_lines("lines", to_events)
        with trial.timed("--lines to --events", to_events):
            send_lines("--wait-all")
            trial.read_items(events.read, to_events, is_file=True)
        trial.inputs.write_lines("lines", direct)
        with trial.timed("--lines --to PEER", direct):
            send_lines("--to", "c")
            trial.read_items(events.read, direct, is_file=True)


def measure_lines_rival(trial: Trial) -> None:
    import redis

    count, client = trial.scaled(LINES), redis.Redis(HOST, start_redis(trial))
    trial.inputs.write_lines("lines", count)

    def add_lines(stream: str) -> None:
        with open("lines", "rb") as lines, client.pipeline(transaction=False) as pipeline:
            while batch := list(islice(lines, BATCH)):
                for line in batch:
                    pipeline.xadd(stream, {"v": line})
                pipeline.execute()

    with trial.timed("--lines", count, WALL):
        add_lines("unread")
    with trial.timed("--lines to --events", count), open("events", "w", encoding="utf-8") as events:
        add_lines("read")
        last = b"0"
        while found := client.xread({"read": last}, BATCH):
            for last, fields in found[0][1]:
                print(json.dumps({"id": last.decode(), "message": fields[b"v"].decode()}), file=events)
    trial.reuse("--lines to --events", "--lines --to PEER")
