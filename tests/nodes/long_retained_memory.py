"""The tests of `test_retained_memory.py` that take too long for the unit suite."""

from collections.abc import Callable

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.test_retained_memory import JSON, SIZE, TEXT, retained_by
from twisted_p2p.core import wire
from twisted_p2p.nodes.codec.messages import MessageEncoder
from twisted_p2p.nodes.dictionary.lww_map import Entry
from twisted_p2p.nodes.dictionary.page_codec import PageBuilder, unpack
from twisted_p2p.nodes.event_json import encode_lines


class EncodedValueTests(SynchronousTestCase):
    """The encoder's spare buffer space is not retained."""

    def assert_compact(self, encode: Callable[[], object]) -> None:
        _first = encode()  # A first call also fills caches, and may enlarge the table of interned strings.
        # A table of the interpreter may grow during any one call, whereas retained space shows in each.
        self.assertApproximates(min(retained_by(encode) for _ in range(3)), SIZE, SIZE // 10)

    def test_value_of_a_message_request_or_local_dictionary_write(self) -> None:
        encoder = MessageEncoder(2 * SIZE, SIZE)
        self.assert_compact(lambda: encoder.encode(TEXT))

    def test_dictionary_value_from_another_peer(self) -> None:
        page = PageBuilder()
        page.add("key", Entry(1, "a" * 64, JSON))
        packed = page.pack()
        self.assert_compact(lambda: unpack(packed))

    def test_frame_in_a_send_queue(self) -> None:
        self.assert_compact(lambda: wire.encode(wire.Answer(1, msgspec.Raw(JSON))))

    def test_lines_for_the_events_file(self) -> None:
        self.assert_compact(lambda: encode_lines([{"message": TEXT}]))
