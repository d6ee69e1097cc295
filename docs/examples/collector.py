"""Stores each reading of sensor.py once. Run `python collector.py HOST PORT`, with this machine's address."""

import sqlite3
import sys

import attrs

from twisted_p2p import LAN, History, Network

host, port = sys.argv[1:]
db = sqlite3.connect("readings.db")
db.execute("CREATE TABLE IF NOT EXISTS readings (id TEXT PRIMARY KEY, topic, time, celsius, cursor)")
[cursor] = db.execute("SELECT cursor FROM readings ORDER BY rowid DESC LIMIT 1").fetchone() or [0]
seconds = 15 * 86_400  # an outage of 14 days, and one day to catch up
readings = 10 * seconds  # ten sensors, each with one reading per second
config = attrs.evolve(LAN, retention_count=readings, retention_bytes=500 * readings)
with Network(host, port=port, network="sensors", genesis=True, data_dir="hub", config=config, history=History()) as hub:
    for message in hub.subscribe("readings.>", type=float, after=cursor, on_gap=print):
        row = message.id, message.topic, message.time, message.value, message.cursor
        with db:  # one transaction stores the reading and the cursor
            db.execute("REPLACE INTO readings VALUES (?, ?, ?, ?, ?)", row)
        print(message.topic, message.value, flush=True)
