"""Stores and sends sales. Run `python till.py NAME HOST:PORT` with the address of office.py, and type cents."""

import sqlite3
import sys
import uuid

from twisted_p2p import Network

name, address = sys.argv[1:]
db = sqlite3.connect(f"{name}.db")
db.execute("CREATE TABLE IF NOT EXISTS sales (id TEXT PRIMARY KEY, cents INTEGER, is_sent INTEGER)")


def send_stored(peer):
    sales = db.execute("SELECT id, cents FROM sales WHERE NOT is_sent ORDER BY rowid").fetchall()
    if sales:
        sent = peer.broadcast_all(sales, topic="sales")
        peer.who_has(sent[-1], timeout=0)  # from here on, the peer's log delivers them
        with db:
            db.executemany("UPDATE sales SET is_sent = 1 WHERE id = ?", [(sale,) for sale, _ in sales])


with Network(network="sales", join=[address], data_dir=name) as peer:
    send_stored(peer)  # what a crash has left
    print("Open.", flush=True)
    for line in sys.stdin:
        with db:
            db.execute("INSERT INTO sales VALUES (?, ?, 0)", (uuid.uuid4().hex, int(line)))
        send_stored(peer)
        print("Sold.", flush=True)
