"""A `Network` with a data directory, for `syncs.py`.

    python tests/bench/peers/durable_peer.py TREE FOLDER SYNCHRONOUS

It imports `twisted_p2p` from the checkout TREE, and reads commands as JSON lines.
"""

import json
import sys
import time
from statistics import median

sys.path.insert(0, sys.argv[1])

from twisted_p2p import Network

FOLDER, SYNCHRONOUS = sys.argv[2:]


def time_receipts(count):
    """Return the median seconds in which a lone peer broadcasts and confirms a message."""
    seconds = []
    with Network(genesis=True, network="alone", data_dir=f"{FOLDER}/alone", synchronous=SYNCHRONOUS) as alone:
        for number in range(count):
            began = time.perf_counter()
            alone.who_has(alone.broadcast(number), timeout=0)
            seconds.append(time.perf_counter() - began)
    return median(seconds)


with Network(data_dir=f"{FOLDER}/receiver", synchronous=SYNCHRONOUS) as peer:
    received = []
    peer.on_message(received.append)
    commands = {
        "join": lambda command: peer.join_network("127.0.0.1", command["port"]),
        "received": lambda command: len(received),
        "receipts": lambda command: time_receipts(command["count"]),
    }
    for command in map(json.loads, sys.stdin):
        print(json.dumps({command["do"]: commands[command["do"]](command)}), flush=True)
