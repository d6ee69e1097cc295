"""Tests that typed values survive the trip through JSON, and that values which would not are refused."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import math
import uuid
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any, Literal, TypedDict, TypeVar
from unittest import skipUnless

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import NotJSON, TypeMismatch
from twisted_p2p.nodes.codec.messages import MessageEncoder
from twisted_p2p.nodes.codec.typed import MAX_REASON_LENGTH, check_type, restore

RAW = b"\xff\xfe\x00\xfb"
"""Not UTF-8, and its base64 text differs between the standard and the URL-safe alphabet."""
WHEN = datetime.datetime(2026, 1, 2, 3, 4, 5, 6, datetime.UTC)
KEY = uuid.UUID(int=7)
T = TypeVar("T")


class Attachment(TypedDict, total=False):
    raw: bytes
    extra: Any


class Size(enum.Enum):
    LARGE = "large"


@dataclasses.dataclass
class Order:
    number: int
    item: str


@dataclasses.dataclass
class Parcel:
    label: bytes
    sent: datetime.datetime
    key: uuid.UUID
    orders: dict[int, list[Order]]
    size: Size | None = None
    price: decimal.Decimal = decimal.Decimal("0.10")
    tags: frozenset[str] = frozenset({"a"})
    corner: tuple[float, bytes] = (0.5, RAW)


@dataclasses.dataclass
class Loose:
    anything: Any = None
    options: dict[str, Any] | None = None
    items: list[Loose] = dataclasses.field(default_factory=list)
    weight: float = 0.0


@dataclasses.dataclass
class Envelope[T]:
    body: T


@attrs.frozen
class Reading:
    raw: bytes
    level: int = attrs.field(validator=attrs.validators.ge(0))


class Start(msgspec.Struct, tag=True, rename="camel"):
    started_at: datetime.datetime


class Stop(msgspec.Struct, tag=True):
    reason: bytes


def sent(value: Any) -> Any:
    """Return a value as a receiver without `type=` gets it."""
    return MessageEncoder(10**6, 10**6).prepare(value, 0.0).decode()


class ValueTestCase(SynchronousTestCase):
    def assert_round_trip(self, value: Any, kind: Any = None) -> None:
        restored = restore(sent(value), kind or type(value))
        self.assertEqual((restored, type(restored)), (value, type(value)))

    def assert_refused(self, value: Any, *words: str) -> None:
        text = str(self.assertRaises(NotJSON, sent, value))
        for each in words:
            self.assertIn(each, text)

    def assert_mismatch(self, value: Any, kind: Any, words: str) -> None:
        self.assertIn(words, str(self.assertRaises(TypeMismatch, restore, value, kind)))


class RecordTests(ValueTestCase):
    """Dataclasses, attrs classes and msgspec structs."""

    def test_record_is_sent_as_plain_json(self) -> None:
        self.assertEqual(sent(Order(7, "tea")), {"number": 7, "item": "tea"})
        self.assertEqual(sent(Reading(RAW, 1)), {"raw": "//4A+w==", "level": 1})
        self.assertEqual(sent(Start(WHEN)), {"type": "Start", "startedAt": "2026-01-02T03:04:05.000006Z"})

    def test_text_declared_as_bytes_or_the_reverse_is_refused_instead_of_altered(self) -> None:
        for hint, value in (
            (bytes, "abcd"),
            (bytes | None, "abcd"),
            (list[bytes], ["abcd"]),
            (str, RAW),
            (str | bytes, RAW),
            (dict[str, str], {"a": RAW}),
            (Attachment, {"raw": "abcd"}),
            (Attachment, {"extra": RAW}),
        ):
            record = dataclasses.make_dataclass("Record", [("data", hint)])(value)
            self.assertRaisesRegex(NotJSON, r"Record\.data", sent, record)
        self.assert_round_trip(dataclasses.make_dataclass("Record", [("data", Attachment)])({"raw": RAW, "extra": "a"}))

    def test_declared_fields_are_restored(self) -> None:
        self.assert_round_trip(Parcel(RAW, WHEN, KEY, {3: [Order(7, "tea")]}, Size.LARGE))
        self.assert_round_trip(Reading(RAW, 1))
        self.assert_round_trip(Stop(RAW), Start | Stop)
        self.assert_round_trip(Envelope(WHEN), Envelope[datetime.datetime])
        self.assert_round_trip(Loose({"a": [1]}, {"b": None}, [Loose()]))

    def test_records_inside_lists_and_dicts_are_restored(self) -> None:
        self.assert_round_trip({"a": [Reading(RAW, 1)]}, dict[str, list[Reading]])
        self.assert_round_trip((1, Order(7, "tea")), tuple[int, Order])

    def test_bytes_outside_a_declared_field_are_refused_with_advice(self) -> None:
        for value in ([RAW], {"a": bytearray(RAW)}, [Order(1, ""), memoryview(RAW)]):
            self.assert_refused(value, "could not restore", "whole value")
        self.assert_refused(Loose(RAW), "Loose.anything", "could not restore")
        self.assert_refused(Loose(items=[Loose(options={"a": [RAW]})]), "Loose.options", "could not restore")

    def test_other_values_that_need_an_annotation_are_refused_without_one(self) -> None:
        self.assert_refused({"at": WHEN}, "datetime.datetime", "dataclass")
        self.assert_refused(Loose(options={"key": KEY}), "Loose.options", "uuid.UUID")
        self.assert_refused(Loose({1: "a"}), "Loose.anything", "the key 1")
        self.assert_refused(Loose(options={1: "a"}), "Loose.options", "the key 1")

    def test_non_finite_number_in_a_record_is_refused_instead_of_becoming_null(self) -> None:
        self.assert_refused(Loose(weight=math.nan), "nan")
        self.assert_refused([Loose(items=[Loose(weight=math.inf)])], "inf")

    def test_unsupported_field_and_circular_record_are_refused(self) -> None:
        self.assert_refused(Envelope(Path("a")), "Envelope", "pathlib")
        self.assert_refused(Order, "the type type")
        endless = Loose()
        endless.items.append(endless)
        self.assert_refused(endless, "contains itself")

    def test_private_attribute_is_refused_instead_of_being_dropped(self) -> None:
        self.assert_refused(attrs.make_class("Counter", {"_count": attrs.field(default=0)})(3), "_count")

    def test_mismatch_names_the_field(self) -> None:
        self.assert_mismatch([{"number": "7", "item": ""}], list[Order], "`$[0].number`")
        self.assert_mismatch({"number": 7}, Order, "`item`")
        self.assert_mismatch({"raw": "!", "level": 1}, Reading, "`$.raw`")
        self.assert_mismatch({"raw": "", "level": -1}, Reading, "'level' must be >= 0")

    def test_any_exception_of_a_validator_is_a_mismatch(self) -> None:
        kind = dataclasses.make_dataclass("Broken", [], namespace={"__post_init__": lambda _: {}["secret"]})
        self.assert_mismatch({}, kind, "raised KeyError")

    def test_mismatch_quotes_little_of_the_value(self) -> None:
        error = self.assertRaises(TypeMismatch, restore, "x" * 100_000, Size)
        self.assertLess(len(str(error)), MAX_REASON_LENGTH + 100)

    def test_bytes_and_strings_are_never_converted_to_each_other(self) -> None:
        self.assertEqual(restore(RAW, bytes), RAW)
        self.assert_mismatch("test", bytes, "got `str`")
        self.assert_mismatch(b"test", str, "got `bytes`")

    def test_unsupported_type_is_rejected_before_any_value_arrives(self) -> None:
        for kind in (5, "Order", [Order], Order(1, ""), Path, list[Path], Order | Parcel, Envelope[Path]):
            self.assertIn("Cannot use type=", str(self.assertRaises(TypeError, check_type, kind)))
        for kind in (None, Any, object, dict, Order | None, Literal["a"], Annotated[int, msgspec.Meta(ge=0)]):
            check_type(kind)


def model(fields: dict[str, Any], **config: Any) -> Any:
    """Create a pydantic model. Each field is a type, or a type with its `Field`."""
    import pydantic

    definitions: dict[str, Any] = {name: each if type(each) is tuple else (each, ...) for name, each in fields.items()}
    return pydantic.create_model("Model", __config__=pydantic.ConfigDict(**config), **definitions)


@skipUnless(find_spec("pydantic"), "pydantic is not installed; it is part of the dev extra.")
class PydanticTests(ValueTestCase):
    def test_bytes_are_standard_base64_at_any_depth_and_the_class_is_unchanged(self) -> None:
        inner = model({"raw": bytes})
        outer = model({"parts": list[inner], "maybe": int | bytes | None, "type": dict[int, bytes]})
        value = outer(parts=[inner(raw=RAW)], maybe=RAW, type={1: b"test"})
        self.assertEqual(sent(value), {"parts": [{"raw": "//4A+w=="}], "maybe": "//4A+w==", "type": {"1": "dGVzdA=="}})
        self.assert_round_trip(value)
        self.assert_round_trip(outer(parts=[], maybe=3, type={}))
        self.assertEqual(inner(raw=b"test").model_dump_json(), '{"raw":"test"}')
        self.assertTrue(inner.__pydantic_complete__)

    def test_strict_model_restores_datetime_uuid_and_bytes(self) -> None:
        kind = model({"at": datetime.datetime, "key": uuid.UUID, "raw": bytes}, strict=True, extra="forbid")
        self.assert_round_trip(kind(at=WHEN, key=KEY, raw=RAW))

    def test_own_encodings_of_bytes_are_respected(self) -> None:
        import pydantic

        for kind, given, text in (
            (model({"raw": pydantic.Base64Bytes}), "//4A+w==", "//4A+w=="),
            (model({"raw": bytes}, ser_json_bytes="hex", val_json_bytes="hex"), RAW, "fffe00fb"),
        ):
            self.assertEqual(sent(kind(raw=given)), {"raw": text})
            self.assert_round_trip(kind(raw=given))

    def test_every_kind_of_alias_round_trips(self) -> None:
        from pydantic import AliasChoices, AliasPath, Field

        kind = model(
            {
                "both": (int, Field(alias="Both")),
                "read": (int, Field(0, validation_alias=AliasChoices("r", "R"))),
                "nested": (int, Field(0, validation_alias=AliasPath("n", 0))),
                "written": (int, Field(0, serialization_alias="W")),
            }
        )
        given = {"Both": 1, "R": 2, "n": [3], "written": 4}
        self.assertEqual(sent(kind(**given)), {"Both": 1, "read": 2, "nested": 3, "W": 4})
        self.assert_round_trip(kind(**given))
        self.assertEqual(restore(given, kind), kind(**given))

    def test_validators_run_and_their_errors_name_the_field(self) -> None:
        import pydantic

        def check(raw: bytes) -> bytes:
            if raw != RAW:
                raise ValueError("wrong magic")
            return raw

        kind = model({"raw": Annotated[bytes, pydantic.AfterValidator(check), pydantic.Field(max_length=4)]})
        self.assert_round_trip(kind(raw=RAW))
        self.assert_mismatch([{"raw": "AA=="}], list[kind], "wrong magic - at `$[0].raw`")
        self.assert_mismatch({"raw": "!"}, kind, "base64")
        self.assert_mismatch(RAW, kind, "valid dictionary")

    def test_models_and_dataclasses_nest_in_each_other(self) -> None:
        import pydantic

        inner = model({"raw": bytes})
        outer = dataclasses.make_dataclass("Outer", [("inner", inner)])
        self.assert_round_trip(outer(inner(raw=RAW)))
        self.assert_round_trip(model({"body": Envelope[bytes]})(body=Envelope(RAW)))
        self.assert_round_trip([inner(raw=RAW)], list[inner | model({"other": int})])
        positive = pydantic.dataclasses.dataclass(dataclasses.make_dataclass("Positive", [("n", pydantic.PositiveInt)]))
        self.assert_mismatch({"p": {"n": -1}}, dataclasses.make_dataclass("Holder", [("p", positive)]), "`$.p.n`")

    def test_values_that_pydantic_would_change_silently_are_refused(self) -> None:
        self.assert_refused(model({"x": float})(x=math.nan), "nan")
        self.assert_refused(model({"x": Any})(x=[math.nan]), "nan")
        self.assert_refused(model({"x": dict[str, Any]})(x={"a": b"text"}), "could not restore")
        self.assert_refused(model({"x": dict})(x={1: 2}), "the key 1")
        self.assert_refused(model({"x": str | bytes})(x=b"text"), "ambiguous")
