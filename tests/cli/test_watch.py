"""`p2p watch` across a restart of the peer."""

from collections.abc import Iterator
from typing import Any

from tests.cli.test_entrypoint import CommandCase, MemoryControlClient
from twisted_p2p.cli import output_errors
from twisted_p2p.cli.client import PeerStopped, RequestRejected


class RestartTests(CommandCase):
    """The watched peer is unreachable for a while."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(output_errors, "wait", lambda *_: None)

    def test_watch_resumes_and_prints_only_what_changed(self) -> None:
        """Changes and deletions during the outage appear once; unchanged keys and earlier deletions do not."""
        scores = self.ann.dictionary("scores")
        scores.update(changed=1, deleted=1, same=1, earlier=1)
        del scores["earlier"]
        self.network.advance(3)
        attempts = []

        class Restarting(MemoryControlClient):
            ends = 1

            def events(self, path: str, value: Any = None) -> Iterator[str]:
                attempts.append(path)
                if len(attempts) == 2:
                    scores["changed"] = 2
                    del scores["deleted"]
                    raise PeerStopped("No peer runs here.")
                return super().events(path, value)

        peer = Restarting(self.network, self.overview)
        self.assertRaises(KeyboardInterrupt, self.run_p2p, "watch", "scores", peer=peer)
        self.assertEqual(self.printed(), "changed: 1\ndeleted: 1\nsame: 1\nchanged: 2\ndeleted was deleted\n")
        self.assertEqual(self.err.getvalue().count("Waiting"), 1)

    def test_watch_of_a_forgotten_dictionary_fails_without_reporting_a_stop(self) -> None:
        scores = self.ann.dictionary("scores")
        scores["ann"] = 1
        self.network.advance(3)
        self.patch(output_errors, "wait", lambda *_: self.ann.dictionaries.remove("scores"))
        peer = MemoryControlClient(self.network, self.overview)
        peer.ends = 1
        self.assertRaisesRegex(RequestRejected, "was deleted", self.run_p2p, "watch", "scores", peer=peer)
        self.assertEqual((self.printed(), self.err.getvalue()), ("ann: 1\n", ""))

    def test_watch_fails_if_no_peer_runs_at_the_start(self) -> None:
        """A wrong data directory is an error, not an endless wait."""

        class Absent(MemoryControlClient):
            def events(self, path: str, value: Any = None) -> Iterator[str]:
                raise PeerStopped("No peer runs here.")

        self.assertRaises(PeerStopped, self.run_p2p, "watch", "scores", peer=Absent(self.network, self.overview))
