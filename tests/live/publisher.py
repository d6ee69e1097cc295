"""A peer that broadcasts consecutive numbers, and records each attempt and its outcome in a journal.

    python -m tests.live.publisher NAME PORT NETWORK RATE [HOST:PORT]

The data directory is NAME.data, and events are appended to NAME.events. The peer broadcasts 0, 1, 2, ... at RATE per
second. It appends "begun N" to NAME.said before each call, and "accepted N" once the Deferred has fired. After a
restart it continues after the last number that it began, so that it never repeats a broadcast. If the log rejects a
write, it appends "refused N" and retries the same number.

On its first run it waits for SIGUSR2 before it starts. After SIGUSR1 it completes the current broadcast, appends
"ended N", and sends no more. Ctrl-C stops the peer.
"""

import os
import signal
import sys
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.log import startLogging

from twisted_p2p import LogError, Node
from twisted_p2p.run.events_writer import EventsWriter

RETRY = 0.1


class BroadcastJournal:
    """The journal of broadcasts. Completed writes survive SIGKILL, so it needs no fsync."""

    def __init__(self, path: Path) -> None:
        self.is_new = not path.exists()
        words = path.read_text(encoding="ascii").split() if path.exists() else []
        self.next = max((int(number) + 1 for number in words[1::2]), default=0)
        self.should_end = False
        self._fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)

    def note(self, word: str, number: int) -> None:
        """Append a line atomically, in a single write."""
        os.write(self._fd, b"%s %d\n" % (word.encode(), number))


async def publish(clock: Any, node: Node, said: BroadcastJournal, rate: float, told: Deferred[None]) -> None:
    """Broadcast consecutive numbers until the journal should end."""
    await node.when_ready()
    if said.is_new:
        await told
    number = said.next
    while not said.should_end:
        said.note("begun", number)
        try:
            await node.broadcast(number)
        except LogError:
            said.note("refused", number)
            await deferLater(clock, RETRY)
            continue
        said.note("accepted", number)
        number += 1
        await deferLater(clock, 1 / rate)
    said.note("ended", number)


def main(name: str, port: str, network: str, rate: str, join: str = "") -> None:
    """Run until Ctrl-C."""
    from twisted.internet import reactor

    clock: Any = reactor
    startLogging(sys.stdout, setStdout=False)
    host, _, host_port = join.rpartition(":")
    node = Node(
        clock,
        port=int(port),
        network=network,
        genesis=not join,
        join=[(host, int(host_port))] if join else [],
        data_dir=f"{name}.data",
    )
    events = EventsWriter(node, clock, f"{name}.events", resume=True)
    events.open()
    node.startService()
    node.when_ready().addCallback(lambda _: events.ready())
    start_signal: Deferred[None] = Deferred()
    said = BroadcastJournal(Path(f"{name}.said"))
    publishing = Deferred.fromCoroutine(publish(clock, node, said, float(rate), start_signal))
    publishing.addErrback(lambda failure: None)
    signal.signal(signal.SIGUSR2, lambda *_: clock.callFromThread(start_signal.callback, None))
    signal.signal(signal.SIGUSR1, lambda *_: setattr(said, "should_end", True))

    async def stop() -> None:
        publishing.cancel()
        await node.stopService()
        events.close()

    clock.addSystemEventTrigger("before", "shutdown", lambda: Deferred.fromCoroutine(stop()))
    clock.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
