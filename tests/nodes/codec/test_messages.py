"""Tests for encoding and decoding values: JSON in message groups, and bytes and typed values between nodes."""

from __future__ import annotations

import array
import base64
import json
import math
import pickle
from collections import Counter
from collections.abc import Iterator
from typing import Any

import msgspec
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.frames import json_values
from tests.logs import logged, texts
from tests.nodes.codec.test_typed import RAW, Order
from twisted_p2p import LAN, AskError, Direct, InvalidMessage, Message, MessageTooBig, NotJSON, TypeMismatch
from twisted_p2p.core.actions import CURSOR_BITS, ENTRY_END, Bundle
from twisted_p2p.core.wire import BATCH_OVERHEAD, LARGEST_MESSAGE, MESSAGES_MAX
from twisted_p2p.errors import P2PError
from twisted_p2p.nodes.codec.messages import MessageEncoder, decode, decode_value, encode_marked
from twisted_p2p.nodes.codec.plain_json import MAX_NESTING_DEPTH
from twisted_p2p.nodes.direct_messaging import EncodedValue
from twisted_p2p.nodes.event_json import events_of
from twisted_p2p.nodes.event_text import TerminalColours, event_line
from twisted_p2p.nodes.replies.wire import STREAM_TOPIC
from twisted_p2p.testing import MemoryNetwork

# --- message groups

ORIGIN = "ab" * 32
LIMIT = 2_000
ROOM = 1_000


def encoded(value: Any) -> bytes:
    """Return the encoded group that contains only `value`."""
    encoder = MessageEncoder(1_000_000, ROOM)
    [group] = encoder.groups([encoder.prepare(value, 1.5)])
    return group


def bundle(*parts: bytes) -> Bundle:
    """Return a bundle with the given encoded groups."""
    return Bundle(ORIGIN, 7, 3, msgspec.Raw(b"[" + b",".join(parts) + b"]"))


def part(*values: bytes, identity: str = "0" * 64, time: bytes = b"1.5") -> bytes:
    """Return an encoded group with the given encoded values."""
    return b'{"id":"%b","time":%b,"values":[%b]}' % (identity.encode(), time, b",".join(values))


def nested(depth: int) -> list[Any]:
    """Return lists that are nested `depth` levels deep."""
    value: list[Any] = []
    for _ in range(depth - 1):
        value = [value]
    return value


class EncodeTests(SynchronousTestCase):
    """Encoding values as messages."""

    def setUp(self) -> None:
        self.encoder = MessageEncoder(LIMIT, ROOM)

    @given(st.lists(json_values, max_size=5))
    @example([{"a": [1, 1.0, True, None]}, "\u00e9\n", []])
    def test_any_json_value_round_trips_with_its_id(self, values: list[Any]) -> None:
        encoder = MessageEncoder(1_000_000, ROOM)
        prepared = [encoder.prepare(value, 1.5) for value in values]
        messages = decode(bundle(*encoder.groups(prepared)))
        self.assertEqual([message.id for message in messages], [each.id for each in prepared])
        self.assertEqual({(message.title, message.time) for message in messages} - {("#BROADCAST", 1.5)}, set())
        received = [message.message for message in messages]
        self.assertEqual(received, values)
        self.assertEqual(json.dumps(received, sort_keys=True), json.dumps(values, sort_keys=True))

    def test_group_has_the_three_documented_fields_on_one_line(self) -> None:
        prepared = [self.encoder.prepare(value, 1617555967.12) for value in ("Hello\nworld", 2)]
        [group] = self.encoder.groups(prepared)
        self.assertNotIn(b"\n", group)
        identity = prepared[0].id
        self.assertEqual(
            [*json.loads(group).items()], [("id", identity), ("time", 1617555967.12), ("values", ["Hello\nworld", 2])]
        )

    def test_consecutive_messages_with_the_same_time_share_a_group(self) -> None:
        self.assertEqual(self.encoder.groups([]), [])
        early, other, late = (self.encoder.prepare(name, time) for name, time in (("a", 1.5), ("b", 1.5), ("c", 2.0)))
        groups = [json.loads(group) for group in self.encoder.groups([early, other, late])]
        self.assertEqual([(group["time"], group["values"]) for group in groups], [(1.5, ["a", "b"]), (2.0, ["c"])])
        groups = [json.loads(group) for group in self.encoder.groups([other, early, late])]
        self.assertEqual([group["values"] for group in groups], [["b"], ["a"], ["c"]])
        self.assertEqual([group["id"] for group in groups], [each.id for each in (other, early, late)])

    def test_group_size_is_limited_and_a_larger_message_gets_its_own_group(self) -> None:
        for size in (1, 7, 100, ROOM // 2, ROOM, LIMIT - 130):
            prepared = [self.encoder.prepare("x" * size, 1.5) for _ in range(40)]
            groups = self.encoder.groups(prepared)
            messages = decode(bundle(*groups))
            self.assertEqual([message.id for message in messages], [each.id for each in prepared])
            for group in groups:
                count = len(json.loads(group)["values"])
                self.assertTrue(len(group) <= ROOM or count == 1, (size, len(group), count))
        self.assertEqual(len(groups), 40)

    def test_full_group_is_close_to_the_size_limit(self) -> None:
        first, *_ = self.encoder.groups(self.encoder.prepare("x", 1617555967.123) for _ in range(1000))
        self.assertTrue(ROOM - 20 < len(first) <= ROOM, len(first))

    def test_messages_keep_their_ids_when_grouped_by_another_encoder(self) -> None:
        other = MessageEncoder(LIMIT, ROOM)
        prepared = [encoder.prepare("x", 1.5) for encoder in (self.encoder, other, other, self.encoder)]
        groups = other.groups(prepared)
        self.assertEqual([len(json.loads(group)["values"]) for group in groups], [1, 2, 1])
        self.assertEqual([message.id for message in decode(bundle(*groups))], [each.id for each in prepared])

    def test_equal_values_get_distinct_ids_of_64_hex_digits(self) -> None:
        encoders = (self.encoder, MessageEncoder(LIMIT, ROOM))
        ids = [encoder.prepare("same", 1.0).id for encoder in encoders for _ in range(1000)]
        self.assertEqual(len(set(ids)), 2000)
        for identity in ids:
            self.assertRegex(identity, r"^[0-9a-f]{64}\Z")

    def test_largest_message_is_accepted_and_one_more_byte_reports_size_and_limit(self) -> None:
        room = LIMIT - BATCH_OVERHEAD - len(b'""')
        [group] = self.encoder.groups([self.encoder.prepare("x" * room, 1617555967.123)])
        self.assertTrue(LIMIT - 20 < len(group) <= LIMIT, len(group))
        error = self.assertRaises(MessageTooBig, self.encoder.prepare, "x" * (room + 1), 1.5)
        self.assertEqual((error.size, error.limit), (LIMIT + 1, LIMIT))
        self.assertIn(f"{LIMIT + 1} bytes", str(error))
        self.assertIn(f"limit is {LIMIT}", str(error))
        self.assertIsInstance(error, ValueError)

    def test_group_overhead_is_bounded_for_any_timestamp(self) -> None:
        for time in (0.0, 1617555967.123, -1.7976931348623157e308, 5e-324):
            [group] = self.encoder.groups([self.encoder.prepare("x", time)])
            self.assertLessEqual(len(group), BATCH_OVERHEAD + len(b'"x"'))

    def test_size_limit_counts_bytes_not_characters(self) -> None:
        self.assertRaises(MessageTooBig, self.encoder.prepare, "€" * (LIMIT // 2), 1.5)

    def test_tuple_is_encoded_as_a_list(self) -> None:
        self.assertEqual(self.encoder.prepare((1, (2,)), 1.5).value, b"[1,[2]]")

    def test_values_that_json_cannot_represent_exactly_are_rejected(self) -> None:
        for value in (
            [b"bytes"],
            {1, 2},
            object(),
            {1: "x"},
            {None: 1},
            {("a",): 1},
            math.nan,
            math.inf,
            -math.inf,
            [1, {"a": [math.nan]}],
            {"a": b"x"},
            1j,
            "\ud800",
            {"\udfff": 1},
        ):
            error = self.assertRaises(NotJSON, self.encoder.prepare, value, 1.5)
            self.assertIsInstance(error, (TypeError, P2PError))
            self.assertGreater(len(str(error)), 10)

    def test_deeply_nested_and_circular_values_are_rejected(self) -> None:
        """The limit ensures that every receiver can decode the message."""
        self.assertEqual(
            json.loads(self.encoder.prepare(nested(MAX_NESTING_DEPTH), 1.5).value), nested(MAX_NESTING_DEPTH)
        )
        self.assertRaises(NotJSON, self.encoder.prepare, nested(MAX_NESTING_DEPTH + 1), 1.5)
        endless: list[Any] = []
        endless.append(endless)
        self.assertRaises(NotJSON, self.encoder.prepare, endless, 1.5)
        dicts: dict[str, Any] = {}
        for _ in range(MAX_NESTING_DEPTH):
            dicts = {"a": dicts}
        self.assertRaises(NotJSON, self.encoder.prepare, dicts, 1.5)

    def test_encoder_still_works_after_rejecting_a_value(self) -> None:
        self.assertRaises(NotJSON, self.encoder.prepare, [b"x"], 1.5)
        self.assertEqual(self.encoder.prepare("x", 1.5).value, b'"x"')

    def test_dict_subclass_is_encoded_as_a_dict(self) -> None:
        self.assertEqual(self.encoder.prepare(Counter("aab"), 1.5).value, b'{"a":2,"b":1}')


class DecodeTests(SynchronousTestCase):
    """Decoding bundles, including partly invalid bundles."""

    def test_message_equality_ignores_only_cursor_and_replayed(self) -> None:
        one, *_ = decode(Bundle("a" * 64, 1, 1, msgspec.Raw(b"[%b]" % encoded("x")), 7))
        elsewhere = msgspec.structs.replace(one, cursor=one.cursor + 1, replayed=True)
        self.assertEqual((elsewhere, hash(elsewhere)), (one, hash(one)))
        for name, value in {
            "message": "y",
            "time": 2.0,
            "origin": "",
            "epoch": 2,
            "seq": 2,
            "group": "0" * 64,
            "place": 1,
        }.items():
            self.assertNotEqual(msgspec.structs.replace(one, **{name: value}), one)
        self.assertNotEqual(one, "x")

    def test_decoded_message_has_id_value_time_origin_epoch_and_seq(self) -> None:
        [one, two] = decode(bundle(part(b'"a"'), part(b"{}", identity="1" * 64, time=b"2")))
        self.assertEqual((one.id, one.message, one.time), ("0" * 64, "a", 1.5))
        self.assertEqual((two.id, two.message, two.time), ("1" * 64, {}, 2.0))
        self.assertEqual([one.value, two.value], ["a", {}])
        self.assertEqual((one.origin, one.epoch, one.seq), (ORIGIN, 7, 3))

    def test_ids_in_a_group_count_up_and_wrap_around(self) -> None:
        messages = decode(bundle(part(b"1", b"2", b"3", identity="a" * 48 + "f" * 15 + "e")))
        tails = ["f" * 15 + "e", "f" * 16, "0" * 16]
        self.assertEqual([message.id for message in messages], ["a" * 48 + tail for tail in tails])

    def test_cursors_count_up_across_groups_and_the_last_marks_the_entry_end(self) -> None:
        body = bundle(part(b"1", b"2"), part(b"3"), part(b"4", b"5"))
        messages = decode(Bundle(ORIGIN, 7, 3, body.messages, number=9))
        entry = 9 << CURSOR_BITS
        self.assertEqual([message.cursor - entry for message in messages], [1, 2, 3, 4, ENTRY_END])

    def test_messages_beyond_the_limit_per_bundle_are_dropped(self) -> None:
        most = part(*[b"1"] * (MESSAGES_MAX - 1))
        self.assertEqual(len(decode(bundle(most, part(b"2")))), MESSAGES_MAX)
        messages = decode(bundle(most, part(b"2", b"3")))
        self.assertEqual((len(messages), messages[-1].message), (MESSAGES_MAX, 2))

    def test_unknown_fields_are_ignored(self) -> None:
        [message] = decode(bundle(part(b"1")[:-1] + b',"index":5}'))
        self.assertEqual(message.message, 1)

    def test_empty_bundle_or_group_has_no_messages(self) -> None:
        self.assertEqual(decode(bundle()), [])
        self.assertEqual(decode(bundle(part(), part())), [])

    def test_undecodable_group_is_skipped_and_other_groups_are_delivered(self) -> None:
        for bad in (
            b"5",
            b"null",
            b"[]",
            b"{}",
            part(b"1", identity="short"),
            part(b"1", identity="0" * 63 + "A"),
            part(b"1", identity="0" * 64 + "\\n"),
            b'{"id":"%b","time":1.5}' % (b"0" * 64),
            b'{"id":"%b","time":1.5,"values":1}' % (b"0" * 64),
            b'{"id":"%b","values":[1]}' % (b"0" * 64),
            part(b"1", time=b'"now"'),
            part(b"1", time=b"null"),
            part(b"1e400"),
            part(b"1", time=b"1e400"),
        ):
            messages = decode(bundle(part(b'"before"'), bad, part(b'"after"')))
            self.assertEqual([message.message for message in messages], ["before", "after"], bad)

    def test_undecodable_value_is_skipped_and_other_values_keep_their_ids(self) -> None:
        messages = decode(bundle(part(b'"a"', b"1e400", b"[-1e400]", b'"b"'), part(b'"c"')))
        self.assertEqual(
            [(m.message, m.id[-1], m.time) for m in messages], [("a", "0", 1.5), ("b", "3", 1.5), ("c", "0", 1.5)]
        )

    def test_extremely_nested_value_is_skipped(self) -> None:
        deep = b"[" * 100_000 + b"]" * 100_000
        self.assertEqual(decode(bundle(part(deep))), [])

    def test_bundle_whose_body_is_not_a_list_has_no_messages(self) -> None:
        for body in (b"5", b"null", b'"text"', b"{}", part(b"1")):
            self.assertEqual(decode(Bundle(ORIGIN, 7, 3, msgspec.Raw(body))), [])

    @given(st.lists(json_values, max_size=4))
    @example([{"id": "0" * 64, "time": 1.5, "values": 1}, {"id": 1, "time": "now", "values": [1]}, {"values": []}])
    def test_decode_never_raises_for_any_json_content(self, values: list[Any]) -> None:
        encoded = [json.dumps(value).encode() for value in values]
        messages = decode(bundle(*encoded, part(b'"good"')))
        self.assertEqual([message.message for message in messages], ["good"])

    def test_string_with_a_lone_surrogate_is_skipped(self) -> None:
        """It cannot be encoded as UTF-8, so the application could not broadcast it again."""
        self.assertEqual(decode(bundle(part(b'"\\ud800"'))), [])

    def test_integers_beyond_64_bits_arrive_unchanged(self) -> None:
        for value in (2**53 + 1, 2**64 - 1, 2**64, -(2**63) - 1, 195 * 10**17, 10**30, 10**4299, -(10**4298)):
            [message] = decode(bundle(encoded([value])))
            self.assertEqual(message.message, [value])
            self.assertIs(type(message.message[0]), int)

    def test_integer_that_no_peer_can_decode_is_refused_at_any_position(self) -> None:
        for padding in 0, 1, 2_140, 2_150:
            self.assertIn("4,300", str(self.assertRaises(NotJSON, encoded, ["x" * padding, -(10**4299)])))

    def test_long_run_of_digits_in_text_arrives(self) -> None:
        [message] = decode(bundle(encoded("1" * 9_000)))
        self.assertEqual(message.message, "1" * 9_000)

    def test_numbers_that_overflow_to_infinity_are_skipped(self) -> None:
        for message in decode(bundle(part(b"1e308"), part(b"-1e400"), part(b"[1e999]"))):
            self.assertTrue(math.isfinite(message.message))
        self.assertEqual(len(decode(bundle(part(b"1e308"), part(b"-1e400"), part(b"[1e999]")))), 1)


# --- bytes and typed values in every kind of message, between nodes in virtual time

MIXED = [RAW, "//4A+w==", b"", "", "=", "\x01", b"a", {"binary": True}]
"""Bytes, and the JSON values that are most easily confused with them."""
INVALID = b'"\\u0041!"'
"""Marked as bytes, but not base64."""


class EncodingTests(SynchronousTestCase):
    def test_marked_string_is_base64_for_any_json_parser(self) -> None:
        for data in (b"", *(bytes([first, 1]) for first in range(256))):
            self.assertEqual(decode_value(encode_marked(data)), data)
            self.assertEqual(base64.b64decode(json.loads(encode_marked(data))), data)

    def test_no_string_is_mistaken_for_bytes(self) -> None:
        for text in (chr(first) + "AAA" for first in range(300)):
            for encoded in (msgspec.json.encode(text), json.dumps(text).encode()):
                self.assertEqual(decode_value(encoded), text)

    def test_invalid_base64_in_a_bundle_loses_only_that_message(self) -> None:
        group = {"id": "0" * 64, "time": 1.0, "topic": "t", "binary": True, "values": ["YQ==", "!", 5, "é", "Yg=="]}
        skipped = set[str | None]()
        found = decode(Bundle("a" * 64, 1, 1, msgspec.Raw(json.dumps([group]).encode()), False), skipped=skipped)
        self.assertEqual(([(each.value, each.id[-1]) for each in found], skipped), ([(b"a", "0"), (b"b", "4")], {"t"}))

    def test_limit_and_error_refer_to_the_length_of_the_bytes(self) -> None:
        encoder = MessageEncoder(1_000, 1_000)
        encoder.prepare(bytes(1_000), 0.0, "topic")
        for value in (bytes(1_004), memoryview(array.array("i", range(251)))):
            error = pickle.loads(pickle.dumps(self.assertRaises(MessageTooBig, encoder.prepare, value, 0.0)))  # noqa: S301  # our own data
            self.assertEqual((error.size, error.limit), (1_004, 1_000))
            self.assertIn("is 1004 bytes; the limit is 1000.", str(error))

    def test_bytes_never_exceed_the_longest_message_that_peers_accept(self) -> None:
        encoder = MessageEncoder(LARGEST_MESSAGE, 1_000)
        limit = self.assertRaises(MessageTooBig, encoder.prepare, bytes(LARGEST_MESSAGE), 0.0).limit
        self.assertIn(LARGEST_MESSAGE - encoder.prepare(bytes(limit), 0.0).size, range(4))

    def test_events_mark_only_bytes(self) -> None:
        for value, fields, shown in (
            (RAW, {"message": "//4A+w==", "binary": True}, "<binary, 4 bytes>"),
            ("//4A+w==", {"message": "//4A+w=="}, "//4A+w=="),
        ):
            for item in ([Message(value, 1.0, "a" * 64, 1, 1, "0" * 64)], Direct(value, "a" * 64, "", 1.0)):
                [event] = events_of(1.0, item)
                self.assertEqual({name: event[name] for name in ("message", "binary") if name in event}, fields)
                self.assertTrue(event_line(event, TerminalColours(False)).endswith(f" {shown}"))


class PairTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()
        self.result = self.network.result

    def failure(self, kind: type[Exception], waiting: Any) -> str:
        return str(self.assertRaises(kind, self.result, waiting))

    def read(self, stream: Any, items: list[Any]) -> list[Any]:
        """Append all items of a streamed reply to `items`, and return them."""

        async def collect() -> list[Any]:
            async for item in stream:
                items.append(item)
            return items

        return self.result(collect())


class BytesTests(PairTestCase):
    def test_callbacks_validators_and_the_log_distinguish_bytes_from_strings(self) -> None:
        seen: list[list[Any]] = [[], [], []]
        self.bob.on_message(lambda message: seen[0].append(message.value))
        self.ann.validate(lambda message: not seen[1].append(message.value))
        self.bob.validate(lambda message: not seen[2].append(message.value))
        ids = self.result(self.ann.broadcast_all(MIXED, topic="t"))
        self.network.settle()
        logged_messages = self.result(self.bob.messages(after=0).next_batch())
        self.assertEqual([*seen, [each.value for each in logged_messages]], [MIXED] * 4)
        self.assertEqual([each.id for each in logged_messages], ids)

    def test_validator_can_refuse_own_bytes(self) -> None:
        self.ann.validate(lambda message: isinstance(message.value, str))
        self.assertRaises(InvalidMessage, self.ann.broadcast, RAW)

    def test_buffers_are_copied_at_once_and_arrive_as_bytes(self) -> None:
        seen, buffer = list[Any](), bytearray(b"abcd")
        self.bob.on_message(lambda message: seen.append(message.value))
        self.ann.broadcast_all([buffer, memoryview(buffer)[::2]])
        buffer[0] = 0
        self.network.settle()
        self.assertEqual([(each, type(each)) for each in seen], [(b"abcd", bytes), (b"ac", bytes)])

    def test_direct_messages_requests_polls_and_streams_carry_bytes_both_ways(self) -> None:
        seen = list[Any]()
        self.bob.on_direct(lambda direct: seen.append(direct.value) or direct.value)
        for value in MIXED:
            self.result(self.ann.send(self.bob.peer, value))
            self.assertEqual(self.result(self.ann.ask(self.bob.peer, value)), value)
            self.assertEqual(self.result(self.ann.ask_all(value)), {self.bob.peer: value})
            self.assertEqual(self.read(self.ann.ask_stream(self.bob.peer, value), []), [value])
        self.assertEqual(seen, [value for value in MIXED for _ in range(4)])

    def test_largest_bytes_fit_every_kind_of_message(self) -> None:
        seen, data = list[Any](), bytes(LAN.message_max)
        self.bob.on_message(lambda message: seen.append(message.value))
        self.bob.on_direct(lambda direct: direct.value)
        self.bob.on_direct(lambda direct: iter([*MIXED, direct.value]), topic="stream")
        self.ann.broadcast(data, topic="t" * 64)
        self.assertEqual(self.result(self.ann.ask(self.bob.peer, data)), data)
        self.assertEqual(self.read(self.ann.ask_stream(self.bob.peer, data, "stream"), []), [*MIXED, data])
        self.network.settle()
        self.assertEqual(seen, [data])

    def test_poll_limit_for_bytes_is_as_documented(self) -> None:
        self.bob.on_direct(lambda direct: bytes(len(direct.value) - 12_282 + 3_069))
        self.assertEqual(self.assertRaises(MessageTooBig, self.ann.ask_all, bytes(12_283)).limit, 12_282)
        self.assertEqual(self.result(self.ann.ask_all(bytes(12_279))), {self.bob.peer: bytes(3_066)})
        self.assertEqual(self.result(self.ann.ask_all(bytes(12_282))), {self.bob.peer: bytes(3_069)})

    def test_oversized_response_is_reported_by_its_length(self) -> None:
        self.bob.on_direct(lambda _: bytes(300_000))
        words = "300000 bytes; the limit is 262144"
        self.assertIn(words, self.failure(AskError, self.ann.ask(self.bob.peer, None)))
        self.assertIn(words, self.failure(AskError, self.ann.ask_stream(self.bob.peer, None).next_batch()))
        self.assertEqual(len(self.flushLoggedErrors(MessageTooBig)), 1)

    def test_invalid_base64_fails_only_that_request(self) -> None:
        self.bob.on_direct(lambda _: EncodedValue(INVALID))
        self.assertIn("cannot decode", self.failure(AskError, self.ann.ask(self.bob.peer, EncodedValue(INVALID))))
        self.assertIn("base64", self.failure(AskError, self.ann.ask(self.bob.peer, None)))
        self.assertEqual(self.result(self.ann.ask_all(None)), {})
        opening = {"op": "open", "id": "1", "topic": "", "value": "!", "binary": True}
        self.assertIn(
            "base64", self.failure(AskError, self.ann.directs.ask_raw(self.bob.peer, opening, STREAM_TOPIC, 9))
        )
        page = EncodedValue(b'{"items":[%b],"done":true}' % INVALID)
        self.bob.directs.set_internal_handler(STREAM_TOPIC, lambda _: page)
        self.assertIn("invalid page", self.failure(AskError, self.ann.ask_stream(self.bob.peer, None).next_batch()))

    def test_dictionary_refuses_values_that_it_could_not_return_unchanged(self) -> None:
        shared = self.ann.dictionary("d")
        for value in (RAW, Order(7, "tea"), [Order(7, "tea")]):
            self.assertIn("Use only strings", str(self.assertRaises(NotJSON, shared.__setitem__, "key", value)))
        self.assertEqual(dict(shared), {})


class TypeTests(PairTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.handled = list[Any]()
        self.bob.on_direct(self.handle, type=Order)

    def handle(self, direct: Direct[Order]) -> Order:
        self.handled.append(direct.value)
        return Order(direct.value.number + 1, direct.value.item)

    def test_handler_and_caller_get_their_types(self) -> None:
        bob, request, response = self.bob.peer, Order(1, "tea"), Order(2, "tea")
        self.result(self.ann.send(bob, request))
        self.assertEqual(self.result(self.ann.ask(bob, request, type=Order)), response)
        self.assertEqual(self.result(self.ann.ask_all(request, type=Order)), {bob: response})
        self.assertEqual(self.read(self.ann.ask_stream(bob, request, type=Order), []), [response])
        self.assertEqual(self.result(self.ann.ask(bob, request)), {"number": 2, "item": "tea"})
        self.assertEqual(self.handled, [request] * 5)

    def test_mismatching_request_names_the_field_and_skips_the_handler(self) -> None:
        bob, wrong = self.bob.peer, {"number": "1", "item": "tea"}
        for waiting in (
            self.ann.send(bob, wrong),
            self.ann.ask(bob, wrong),
            self.ann.ask_stream(bob, wrong).next_batch(),
        ):
            self.assertIn("`$.number`", self.failure(AskError, waiting))
        self.assertEqual(self.handled, [])

    def test_mismatching_response_names_the_field(self) -> None:
        asked = self.ann.ask(self.bob.peer, Order(1, "tea"), type=dict[str, int])
        self.assertIn("got `str` - at `$[", self.failure(TypeMismatch, asked))

    def test_poll_omits_and_logs_a_mismatching_response(self) -> None:
        self.network.node().on_direct(lambda _: {"number": None})
        self.network.settle()
        events = logged(self)
        self.assertEqual([*self.result(self.ann.ask_all(Order(1, "tea"), type=Order))], [self.bob.peer])
        self.assertIn("`$.number`", "".join(texts(events)))

    def test_stream_delivers_the_items_before_a_mismatch_and_then_closes(self) -> None:
        closed = list[bool]()

        def produce(direct: Direct[int]) -> Iterator[Any]:
            try:
                yield from [1, 2, "three", *range(1_000)]
            finally:
                closed.append(direct.closed.is_set())

        self.bob.on_direct(produce, "numbers", type=int)
        items = list[int]()
        self.assertRaises(TypeMismatch, self.read, self.ann.ask_stream(self.bob.peer, 0, "numbers", type=int), items)
        self.network.advance(1)
        self.assertEqual((items, closed), ([1, 2], [True]))

    def test_unsupported_type_is_rejected_before_anything_is_sent(self) -> None:
        request = Order(1, "tea")
        self.assertRaises(TypeError, self.ann.ask, self.bob.peer, request, type="Order")
        self.assertRaises(TypeError, self.ann.ask_stream, self.bob.peer, request, type="Order")
        self.assertRaises(TypeError, self.ann.ask_all, request, type="Order")
        self.assertRaises(TypeError, self.bob.on_direct, self.handle, type="Order")
        self.network.advance(1)
        self.assertEqual(self.handled, [])

    def test_typed_handler_can_be_removed(self) -> None:
        self.assertTrue(self.bob.remove_callback(self.handle))
        self.assertIn("no handler", self.failure(AskError, self.ann.ask(self.bob.peer, Order(1, "tea"))))
