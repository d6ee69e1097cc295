"""A ledger: it adds up the numbers that others broadcast, each exactly once, even if it is killed again and again.

    python docs/examples/exactly_once.py FILE [HOST:PORT]

FILE is an SQLite database with the total. FILE.peer, beside it, is the data directory of the peer. Both are created if
necessary. HOST:PORT is a peer of the network "ledger"; without it, the program looks for one on this machine. To send
numbers, type them into `p2p run --network ledger`. Ctrl-C leaves the network.

The total is exact because it changes in the same transaction as the cursor of the last message. So the cursor always
says which messages are in the total. `messages(after=cursor)` returns all others from the log in the data directory,
also those that were broadcast while this program was not running.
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
    """Return the total, and the cursor of the last message in it."""
    return ledger.execute("SELECT total, cursor FROM ledger").fetchone()


def enter(ledger, item):
    """Add a message to the total, or go on behind a gap."""
    amount = 0 if isinstance(item, Gap) else amount_in(item.value)
    with ledger:  # a transaction
        ledger.execute("UPDATE ledger SET total = total + ?, cursor = ?", (amount, item.cursor))


def amount_in(value):
    """Return the number in a message, or 0. This must not raise an exception: the same message would come again."""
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
                print("Some messages can't be had any more: the total is without them.", flush=True)
            enter(ledger, item)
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
