"""Tests for what `share` and `fetch` refuse, and for when piece links are dialled or doubted."""

import base64
from pathlib import Path
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.files.peers import files_of, intercept
from twisted_p2p import FileError, NoAnswer
from twisted_p2p.nodes.files import file_manager
from twisted_p2p.nodes.files.result_types import Progress, parse_file_descriptor
from twisted_p2p.nodes.files.serving import LIST
from twisted_p2p.testing import MemoryNetwork


class RefusalTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.descriptor = self.network.result(self.ann.share(b"content"))

    def error_of(self, operation, kind=FileError):
        return str(self.assertRaises(kind, self.network.result, operation))

    def test_piece_list_of_other_content_is_rejected_and_named_as_the_cause(self):
        requests = intercept(
            self.ann, lambda ask: base64.b64encode(bytes(32)).decode() if ask.get("part") == LIST else None
        )
        self.assertIn(
            "its piece list does not match", self.error_of(self.bob.fetch(self.descriptor, timeout=2), NoAnswer)
        )
        self.assertNotIn(0, [request.get("part") for request in requests])

    def test_impossible_size_path_or_memory_use_is_refused(self):
        self.assertIn("size does not match", self.error_of(self.bob.fetch(self.descriptor | {"size": 0})))
        self.assertIn("Cannot fetch the file", self.error_of(self.bob.fetch(self.descriptor, "a\0b")))
        self.assertIn("Cannot share the file", self.error_of(self.bob.share(Path("a\0b"))))
        self.patch(file_manager, "MAX_IN_MEMORY_BYTES", len(b"content"))
        self.assertEqual(self.network.result(self.bob.fetch(self.descriptor)), b"content")
        self.patch(file_manager, "MAX_IN_MEMORY_BYTES", len(b"content") - 1)
        self.assertIn("into memory", self.error_of(self.bob.fetch(self.descriptor)))
        self.assertEqual((files_of(self.ann).shared_lately, self.bob.serving.offers), ([self.descriptor], {}))

    def test_existing_destination_is_refused_before_any_peer_is_asked(self):
        requests, path = intercept(self.ann), Path(self.mktemp())
        path.touch()
        self.error_of(self.bob.fetch(self.descriptor, path))
        self.assertEqual(requests, [])

    def test_links_to_a_holder_are_doubted_when_it_reconnects(self):
        doubted = []
        self.patch(files_of(self.bob), "_connections", SimpleNamespace(doubt=doubted.append, stop=lambda: None))
        self.network.kill(self.ann)
        self.network.advance(1)
        self.assertEqual(doubted, [])
        self.network.restart(self.ann)
        self.network.settle()
        self.assertEqual({*doubted}, {self.ann.id})

    def test_request_to_dial_reaches_the_holder_and_returns_its_decision(self):
        for will_dial in True, False:
            self.ann.serving.set_dialler(lambda peer, will_dial=will_dial: will_dial)
            files = files_of(self.bob)
            asked = files.start_operation(files._ask_to_dial(self.ann.id, self.descriptor["file"]))
            self.assertIs(self.network.result(asked), will_dial)

    def test_holder_dials_only_a_reachable_peer_that_asks_it_directly(self):
        files, dialled = files_of(self.ann), []
        files._links = SimpleNamespace(dial_to_upload=dialled.append)
        self.patch(file_manager, "has_open_request_from", lambda core, peer: peer != "polling")
        self.patch(file_manager, "can_dial_transfer_link", lambda core, peer: peer != "hidden")
        self.assertEqual(([*map(files._dial, ["polling", "hidden", "a"])], dialled), ([False, False, True], ["a"]))


class DescriptorTests(SynchronousTestCase):
    def test_size_must_be_a_possible_number_of_bytes_and_only_the_end_of_a_long_name_is_used(self):
        for size in -1, True, "1", 2**60:
            self.assertRaises(ValueError, parse_file_descriptor, {"file": "f" * 64, "size": size})
        names = [parse_file_descriptor({"file": "f" * 64, "name": name}).name for name in (7, "x" * 2_000 + "end")]
        self.assertEqual(names, ["", "x" * 1_021 + "end"])

    def test_progress_uses_the_unit_of_the_size(self):
        texts = [str(Progress(size // 2, size, 2)) for size in (999, 1_000, 3 * 10**15)]
        self.assertEqual(
            texts, [f"{text} from 2 peers" for text in ("499 of 999 bytes", "0.5 of 1.0 KB", "1500.0 of 3000.0 TB")]
        )
