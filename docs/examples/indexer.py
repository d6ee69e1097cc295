"""An indexer that copies each message of a network into a table exactly once, however long it was away.

    python docs/examples/indexer.py FILE [HOST:PORT]

FILE is an SQLite database, and FILE.peer is the peer's data directory. Both are created if necessary. HOST:PORT is a
member of the network "indexed"; without it, the program looks for one on this machine. The network needs an archive:
start one with `p2p archive --network indexed`, and type messages into `p2p run --network indexed`.

Each row is written in the same transaction as its offset, so the offsets always describe the table. Kill the program at
any moment, or delete FILE.peer: it continues after the last row. Press Ctrl-C to leave the network.
"""

import json
import sqlite3
import sys

from twisted_p2p import Gap, Message, Network, P2PError

SCHEMA = """
CREATE TABLE IF NOT EXISTS entries (origin TEXT, topic TEXT, value);
CREATE TABLE IF NOT EXISTS gaps (stream TEXT, first INTEGER, last INTEGER, reason TEXT);
CREATE TABLE IF NOT EXISTS offsets (stream TEXT PRIMARY KEY, offset INTEGER);
"""


def apply(db, item):
    """Store a message or a gap. Accept any value, or every restart would fail on the same message."""
    if isinstance(item, Message):
        value = item.value if isinstance(item.value, bytes) else json.dumps(item.value)
        db.execute("INSERT INTO entries VALUES (?, ?, ?)", (item.origin, item.topic, value))
    elif isinstance(item, Gap):
        db.execute("INSERT INTO gaps VALUES (?, ?, ?, ?)", (item.stream, item.first, item.last, item.reason))


def main(path, *address):
    db = sqlite3.connect(path)
    db.execute("PRAGMA journal_mode = WAL")  # other programs can read the table meanwhile
    db.executescript(SCHEMA)
    with Network("localhost", network="indexed", data_dir=path + ".peer") as peer:
        peer.join_network(*address, timeout=10)
        print("Joined.", flush=True)
        for item in peer.all_messages(own=True, after=dict(db.execute("SELECT stream, offset FROM offsets"))):
            with db:  # one transaction
                apply(db, item)
                db.execute("REPLACE INTO offsets VALUES (?, ?)", (item.stream, item.offset))


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except P2PError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        pass
