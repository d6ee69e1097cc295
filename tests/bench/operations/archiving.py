"""Writing to an archive in SQLite, and reading all of it."""

import contextlib
import json
import sqlite3
import time

from tests.bench.operations.inputs import batches
from tests.bench.operations.programs import Daemon, start_peer
from tests.bench.operations.trial import Trial, take

MESSAGES = 100_000


def measure(trial: Trial) -> None:
    count = trial.scaled(MESSAGES)
    bursts = trial.inputs.bursts(trial.inputs.records(count))
    archive = Daemon(trial, "a", "--genesis", command=("archive", "sqlite:///archive.sqlite"))
    sender = start_peer(trial, join=archive.port)
    database = trial.stack.enter_context(contextlib.closing(sqlite3.connect("archive.sqlite")))
    with trial.timed("ingest", count):
        for burst in bursts:
            sender.broadcast_all(burst, "common")
        query = "SELECT count(*) FROM p2p_messages"
        trial.wait_until(lambda: database.execute(query).fetchone()[0] >= count, "the archive")
    sender.stop()
    reader = start_peer(trial, join=archive.port)
    with trial.timed("all_messages", count):
        take(reader.all_messages(), count)


def measure_rival(trial: Trial) -> None:
    records = trial.inputs.records(trial.scaled(MESSAGES))
    database = trial.stack.enter_context(contextlib.closing(sqlite3.connect("archive.sqlite")))
    database.executescript(
        "PRAGMA journal_mode = WAL; CREATE TABLE m (topic, origin, time, value); CREATE INDEX a ON m (time);"
        "CREATE INDEX b ON m (topic, time); CREATE INDEX c ON m (origin, time)"
    )
    with trial.timed("ingest", len(records)):
        for batch in batches(records, 1000):
            rows = [("common", "0" * 64, time.time(), json.dumps(record)) for record in batch]
            with database:
                database.executemany("INSERT INTO m VALUES (?, ?, ?, ?)", rows)
    with trial.timed("all_messages", len(records)):
        take((json.loads(row[3]) for row in database.execute("SELECT * FROM m")), len(records))
