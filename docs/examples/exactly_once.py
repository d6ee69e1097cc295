"""A ledger that adds each broadcast number to a total exactly once, even if the process is killed repeatedly.

    python docs/examples/exactly_once.py FILE [HOST:PORT]

FILE is an SQLite database that holds the total, and FILE.peer is the peer's data directory. Both are created if
necessary. HOST:PORT is a member of the network "ledger"; without it, the program looks for one on this machine. To send
numbers, type them into `p2p run --network ledger`. Press Ctrl-C to leave the network.

The total and the cursor of the last processed message are updated in one transaction, so the cursor always identifies
the messages that the total includes. `messages(after=cursor)` reads the remaining messages from the peer's log,
including those that were broadcast while this program was not running.
"""

import re
import sqlite3
import sys

from twisted_p2p import Gap, Network, P2PError


def open_ledger(path):
    ledger = sqlite3.connect(path)
    with ledger:
        ledger.execute("CREATE TABLE IF NOT EXISTS ledger (id INTEGER PRIMARY KEY, total INTEGER, cursor INTEGER)")
        ledger.execute("INSERT OR IGNORE INTO ledger VALUES (1, 0, 0)")
    return ledger


def read(ledger):
    """Return the total and the cursor of the last processed message."""
    return ledger.execute("SELECT total, cursor FROM ledger").fetchone()


def process(ledger, item):
    """Add a message's amount to the total and advance the cursor. A gap only advances the cursor."""
    amount = 0 if isinstance(item, Gap) else amount_in(item.value)
    with ledger:  # one transaction
        ledger.execute("UPDATE ledger SET total = total + ?, cursor = ?", (amount, item.cursor))


def amount_in(value):
    """Return the number in a message, or 0. Never raise, or every restart would fail on the same message."""
    return int(value) if re.fullmatch("-?[0-9]{1,9}", str(value)) else 0


def main(path, *address):
    ledger = open_ledger(path)
    total, cursor = read(ledger)
    print(f"The total is {total}.", flush=True)
    with Network("localhost", network="ledger", data_dir=path + ".peer") as peer:
        peer.join_network(*address, timeout=10)
        print("Joined.", flush=True)
        for item in peer.messages(after=cursor):
            if isinstance(item, Gap):
                print("Some messages are no longer available, so the total excludes them.", flush=True)
            process(ledger, item)
            print(f"The total is {read(ledger)[0]}.", flush=True)


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except P2PError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        pass
