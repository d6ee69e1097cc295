"""The console and the events file report a direct message as written only when it is."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import fail_writes
from tests.threaded.test_thread_callbacks import Reactor
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.run.console.console import Console, ConsoleStyle
from twisted_p2p.run.events_writer import EventsWriter, LineWriter
from twisted_p2p.testing import MemoryNetwork

DIRECT = Direct("psst", "a" * 64, "", 0.0)


class DirectOutputTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.node, self.reactor = MemoryNetwork().node(), Reactor()

    def is_written_by(self, output: Console | EventsWriter) -> bool:
        self.addCleanup(output.close)
        written = output.direct(DIRECT, self.reactor.callFromThread)
        self.reactor.turn()
        return bool(self.successResultOf(written))

    def events(self, path: str) -> EventsWriter:
        writer = EventsWriter(self.node, self.reactor, path)
        writer.open()
        return writer

    def console(self, fd: int) -> Console:
        self.addCleanup(os.close, fd)
        console = Console(self.node, self.reactor, None, LineWriter(fd, "output"), ConsoleStyle(), 1_000)
        console.start()
        return console

    def test_message_is_in_the_events_file_when_it_is_reported(self) -> None:
        path = self.mktemp()
        self.assertTrue(self.is_written_by(self.events(path)))
        self.assertIn("psst", Path(path).read_text(encoding="utf-8"))

    def test_full_disk_is_reported(self) -> None:
        fail_writes(self)
        self.assertFalse(self.is_written_by(self.events(self.mktemp())))

    def test_message_is_on_the_console_when_it_is_reported(self) -> None:
        path = self.mktemp()
        self.assertTrue(self.is_written_by(self.console(os.open(path, os.O_WRONLY | os.O_CREAT))))
        self.assertIn(b"psst", Path(path).read_bytes())

    def test_closed_pipe_is_reported(self) -> None:
        reading, writing = os.pipe()
        os.close(reading)
        self.assertFalse(self.is_written_by(self.console(writing)))
