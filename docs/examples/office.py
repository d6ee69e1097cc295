"""Counts each sale of till.py once. Run `python office.py HOST PORT`, with this machine's address."""

import sqlite3
import sys

from twisted_p2p import History, Network

host, port = sys.argv[1:]
db = sqlite3.connect("office.db")
db.execute("CREATE TABLE IF NOT EXISTS sales (id TEXT PRIMARY KEY, cents INTEGER, cursor INTEGER)")


def store_sales(peer, timeout):
    [cursor] = db.execute("SELECT cursor FROM sales ORDER BY rowid DESC LIMIT 1").fetchone() or [0]
    for message in peer.subscribe("sales", type=tuple[str, int], after=cursor, timeout=timeout, on_gap=print):
        with db:  # a repeated sale replaces its own row
            db.execute("REPLACE INTO sales VALUES (?, ?, ?)", (*message.value, message.cursor))
        print("Stored", *message.value, flush=True)


with Network(host, port=port, network="sales", genesis=True, data_dir="office", history=History()) as peer:
    peer.when_caught_up()  # the log now has the sales of the tills that are online
    store_sales(peer, timeout=0)  # ends at the end of the log
    print("Total:", *db.execute("SELECT coalesce(sum(cents), 0) FROM sales").fetchone(), flush=True)
    store_sales(peer, timeout=None)
