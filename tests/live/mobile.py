"""A peer for the tests of mobile lines, and for the benchmark of idle traffic. It also runs with older releases.

    python mobile.py PROFILE SEED [group] [folder]

The peer with the seed "-" is the server. Each line on standard input names a command, which prints "NAME done".
"""

import inspect
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import twisted_p2p

PORT, TIMEOUT = 5050, 90
CONTENT = random.Random(0).randbytes(102_400)


class Program:
    def __init__(self, profile: str, seed: str, *features: str) -> None:
        self.is_server = seed == "-"
        config = getattr(twisted_p2p, profile)
        # Earlier releases lack the setting, and are always open.
        consent = {"open": self.is_server} if "open" in inspect.signature(twisted_p2p.Network).parameters else {}
        self.peer: Any = twisted_p2p.Network("0.0.0.0", port=PORT, genesis=self.is_server, config=config, **consent)
        self.peer.start()
        self.serve(self.peer)
        if not self.is_server:
            self.peer.join_network(seed, PORT, timeout=TIMEOUT)
        if "group" in features:
            self.group = self.peer.group("team")
            self.serve(self.group)
            self.group.join_network()
        self.folder = Path(self.peer.id)
        if "folder" in features and self.is_server:
            self.folder.mkdir()
            self.publish(b"first")
        elif "folder" in features:
            version = self.peer.fetch("site/", self.folder).version
            threading.Thread(target=self.follow, args=(version,), daemon=True).start()

    def serve(self, network: Any) -> None:
        network.on_change(lambda change: print(f"event {change.kind.value} {change.reason}"))
        network.on_message(lambda message: print(f"received {message.value}"))
        if self.is_server:
            network.on_direct(lambda _: self.peer.id, topic="id")
            network.on_direct(lambda _: iter(range(50)), topic="count")
            network.on_direct(lambda _: self.peer.share(CONTENT[1:], name="file"), topic="file")

    def follow(self, version: int) -> None:
        self.peer.fetch("site/", self.folder, newer_than=version)
        assert (self.folder / "page").read_bytes() == CONTENT
        print("followed")

    def publish(self, content: bytes = CONTENT) -> None:
        (self.folder / "page").write_bytes(content)
        self.peer.share(self.folder, name="site")

    def prepare(self) -> None:
        self.dictionary = self.peer.dictionary("shared")
        self.server = self.peer.ask_any(None, topic="id")
        self.file = self.peer.ask_any(None, topic="file")

    def use(self) -> None:
        """Use all features at once."""
        peer, server = self.peer, self.server
        peer.broadcast("broadcast")
        self.group.broadcast("group broadcast")
        self.dictionary["key"] = "value"
        with ThreadPoolExecutor(8) as pool:
            calls = [pool.submit(each.ask, server, None, topic="id", timeout=TIMEOUT) for each in (peer, self.group)]
            calls.append(pool.submit(peer.ask_any, None, topic="id", timeout=TIMEOUT))
            sent = pool.submit(peer.send, server, None, topic="id")
            fetched = pool.submit(peer.fetch, self.file, "fetched")
            assert [*peer.ask_stream(server, None, topic="count", timeout=TIMEOUT)] == [*range(50)]
        assert [call.result() for call in calls] == [server] * 3
        sent.result()
        fetched.result()
        assert Path("fetched").read_bytes() == CONTENT[1:]

    def read(self) -> None:
        dictionary = self.peer.dictionary("shared")
        dictionary.when_complete(timeout=TIMEOUT)
        assert dictionary["key"] == "value"


if __name__ == "__main__":
    sys.stdout.reconfigure(line_buffering=True, write_through=False)  # Several threads print.
    program = Program(*sys.argv[1:])
    print("started")
    for line in sys.stdin:
        getattr(program, line.strip())()
        print(f"{line.strip()} done")
