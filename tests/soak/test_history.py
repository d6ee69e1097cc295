"""Tests of the soak test's history files."""

import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.soak.history import History


class HistoryTests(SynchronousTestCase):
    def test_reader_gets_each_record_once_and_only_when_it_is_complete(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        path = Path(folder.name, "ann.jsonl")
        reader = History(path)
        self.assertEqual(reader.read_new(), [])
        History(path).record("ack", n=1)
        with path.open("ab", buffering=0) as file:
            file.write(b'{"op": "ack", ')
            self.assertEqual([record["n"] for record in reader.read_new()], [1])
            file.write(b'"n": 2}\n')
        self.assertEqual(reader.read_new(), [{"op": "ack", "n": 2}])
        self.assertEqual(reader.read_new(), [])
