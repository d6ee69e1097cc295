"""Runs one Zenoh peer, which accepts the same commands as `peer.py`.

    python tests/bench/peers/zenoh_peer.py NUMBER PORT CERTIFICATE KEY

The peers form a full mesh over TLS on loopback, without scouting or shared memory. Each publishes on its own key and
subscribes to all. A publisher blocks when its queue is full, because by default Zenoh would drop the message.
"""

import json
import sys
import threading
import time
from collections import defaultdict
from importlib import import_module
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[3]))

from tests.bench.peers.workers import respond
from tests.bench.results.ledger import Ledger, text

zenoh = import_module("zenoh")  # optional, so the type checker must not need it
JOIN_TIMEOUT = 60.0


class ZenohPeer:
    """Publishes and receives the benchmark's messages. It has joined once it is constructed.

    Args:
        ports: The ports of all peers. Each peer dials the peers before it.
    """

    def __init__(self, ledger: Ledger, number: int, ports: list[int], certificate: str, key: str) -> None:
        self._ledger, self._published = ledger, 0
        endpoints = [f"tls/127.0.0.1:{port}" for port in ports]
        tls = {"root_ca_certificate": certificate, "listen_certificate": certificate, "listen_private_key": key}
        settings = {
            "mode": "peer",
            "listen": {"endpoints": [endpoints[number]]},
            "connect": {"endpoints": endpoints[:number]},
            "scouting": {"multicast": {"enabled": False}, "gossip": {"enabled": False}},
            "transport": {"link": {"tls": tls}, "shared_memory": {"enabled": False}},
        }
        session = self._session = zenoh.open(zenoh.Config.from_json5(json.dumps(settings)))
        subscriber = session.declare_subscriber("bench/*", allowed_origin=zenoh.Locality.REMOTE)
        threading.Thread(target=self._receive, args=[subscriber], daemon=True).start()
        self._publisher = session.declare_publisher(f"bench/{number}", congestion_control=zenoh.CongestionControl.BLOCK)
        self._token = session.liveliness().declare_token(f"subscribed/{number}")
        self._wait_for_subscribers(len(ports) - 1)

    def _wait_for_subscribers(self, others: int) -> None:
        """Wait for the token that each other peer declares after its subscription."""
        seen, deadline = set[str](), time.monotonic() + JOIN_TIMEOUT
        with self._session.liveliness().declare_subscriber("subscribed/*", history=True) as tokens:
            while len(seen) <= others:
                if (token := tokens.try_recv()) is not None:
                    seen.add(str(token.key_expr))
                elif time.monotonic() > deadline:
                    raise TimeoutError(f"Only {sorted(seen)} have subscribed.")
                else:
                    time.sleep(0.02)

    def _receive(self, subscriber: Any) -> None:
        """Pass the messages to the ledger in batches, as the other systems do."""
        for first in subscriber:
            batches = defaultdict[str, list[str]](list)
            sample = first
            while sample is not None:
                batches[str(sample.key_expr)].append(sample.payload.to_string())
                sample = subscriber.try_recv()
            for publisher, texts in batches.items():
                self._ledger.take(publisher, texts)

    def publish(self, count: int, size: int, burst: int, rate: float) -> None:
        """Publish `count` messages in bursts, at `rate` messages per second, or at full speed if it is 0."""
        start = time.monotonic()
        for first in range(0, count, burst):
            if rate:
                time.sleep(max(0.0, start + first / rate - time.monotonic()))
            for _ in range(min(burst, count - first)):
                self._publisher.put(text(self._published, size))
                self._published += 1


def work(number: int, port: int, certificate: str, key: str) -> None:
    """Execute commands until stdin closes. The first must be `join`."""
    ledger = Ledger()
    respond(port=port)
    peer = ZenohPeer(ledger, number, json.loads(sys.stdin.readline())["ports"], certificate, key)
    respond(join=time.monotonic())
    for line in sys.stdin:
        command = json.loads(line)
        match command.pop("do"):
            case "reset":
                ledger.reset(command["timed"])
                respond(reset=True)
            case "publish":
                peer.publish(**command)
            case "usage":
                counters = {"bundles": ledger.got, "frames": ledger.got, "duplicates": 0, "got": ledger.got}
                respond(usage=True, cpu=time.process_time(), wrong=ledger.wrong, last=ledger.last, **counters)
            case "delays":
                respond(delays=ledger.delays)


if __name__ == "__main__":
    work(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3], sys.argv[4])
