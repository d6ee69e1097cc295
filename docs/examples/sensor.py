"""A sensor that loses no reading. Run `python sensor.py NAME HOST:PORT`, with the address of collector.py."""

import random
import sys
import time

import attrs

from twisted_p2p import LAN, Network

name, address = sys.argv[1:]
seconds = 15 * 86_400  # an outage of 14 days, and one day to catch up
readings = 10 * seconds  # ten sensors, each with one reading per second
config = attrs.evolve(LAN, retention_count=readings, retention_bytes=500 * readings)
with Network(network="sensors", join=[address], data_dir=name, config=config, synchronous="full") as peer:
    while True:
        celsius = round(random.gauss(20, 1), 3)  # read the real sensor here
        peer.who_has(peer.broadcast(celsius, topic=f"readings.{name}"), timeout=0)  # waits for the local disk
        print(f"Stored {celsius}; {peer.unsent().messages} unsent", flush=True)
        time.sleep(1)
