"""A typed value that would arrive changed is sent with a warning, and one that would arrive corrupted is refused."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import itertools
import math
import random
import uuid
import warnings
from collections import abc
from importlib.util import find_spec
from typing import Annotated, Any, Generic, NamedTuple, TypeVar
from unittest import skipUnless

import attrs
import msgspec
from hypothesis import example, given, reject
from hypothesis import strategies as st

from tests.logs import logged, texts
from tests.nodes.codec.test_typed import RAW, WHEN, Envelope, Loose, Order, Size, ValueTestCase, model, sent
from twisted_p2p import NotJSON, TypeMismatch
from twisted_p2p.nodes.codec.records import CHECK_INTERVAL, FIRST_CHECKS
from twisted_p2p.nodes.codec.typed import check_type, restore

T = TypeVar("T")
needs_pydantic = skipUnless(find_spec("pydantic"), "pydantic is not installed; it is part of the dev extra.")

NIL = str(uuid.UUID(int=0))
SAMPLES = {
    bytes: [b"abcd", RAW, b""],
    str: ["abcd", "é !", ""],
    int: [0, -7, 2**53 + 1],
    float: [0.1, -1e300],
    bool: [True],
    datetime.datetime: [WHEN, WHEN.replace(tzinfo=None)],
    uuid.UUID: [uuid.UUID(int=7)],
    decimal.Decimal: [decimal.Decimal("0.10")],
    Size: [Size.LARGE],
    Any: ["abcd", None, [1, {"a": 0.5}]],
}
STRAY_VALUES = [*itertools.chain(*SAMPLES.values()), math.nan, [RAW], {1: "a"}, {"a"}, Order(1, "tea")]
"""Values for a field of any type, which need not match it."""
UNIONS = [(str | bytes, b"abcd"), (str | datetime.datetime, WHEN), (int | bytes, RAW), (int | str, "1")]


def as_bytes(value: Any) -> Any:
    return value.encode() if isinstance(value, str) else value


def doubled(value: Any) -> Any:
    return value * 2 if isinstance(value, str | bytes | int | list) else value


def named_tuple(hint: Any) -> Any:
    return NamedTuple("Single", [("field", hint)])


def pydantic_hooks() -> list[Any]:
    import pydantic

    return [
        *map(pydantic.BeforeValidator, [as_bytes, doubled, lambda value: value]),
        *map(pydantic.AfterValidator, [doubled, lambda value: value]),
        pydantic.WrapValidator(lambda value, handler: handler(as_bytes(value))),
        pydantic.PlainValidator(lambda value: value),
        pydantic.WrapSerializer(lambda value, handler: handler(value)),
        pydantic.WrapSerializer(lambda value, handler: doubled(handler(value))),
        *map(pydantic.PlainSerializer, [repr, lambda value: value]),
        pydantic.SerializeAsAny(),
    ]


class Generator:
    """Draws classes, each with an instance. All fields have names that begin with "field".

    Args:
        is_tame: whether all values match their declarations, and the classes have no hooks.
    """

    def __init__(self, rng: random.Random, is_tame: bool, with_pydantic: bool) -> None:
        self._rng, self._is_tame, self._with_pydantic = rng, is_tame, with_pydantic
        self._numbers = itertools.count()

    def choose(self, options: Any) -> Any:
        return options[self._rng.randrange(len(options))]

    def is_wild(self) -> bool:
        return not self._is_tame and self.choose([False, False, True])

    def field(self, depth: int, in_pydantic: bool) -> tuple[Any, Any]:
        """Return an annotation and a value."""
        shape = self.choose(["scalar", "bytes", *(["list", "dict", "optional", "tuple", "named", "record"] * depth)])
        if shape == "named" and in_pydantic and self._is_tame:
            shape = "tuple"  # pydantic 2.10 ignores the declarations of a named tuple when it writes one
        if shape in ("scalar", "bytes"):
            hint = bytes if shape == "bytes" else self.choose([*SAMPLES])
            value = self.choose(STRAY_VALUES if self.is_wild() else SAMPLES[hint])
            if in_pydantic and self.is_wild() and self.is_wild():
                hint, value = self.choose(UNIONS)
        elif shape == "record":
            value = self.record(depth - 1, in_pydantic)
            hint = Any if self.is_wild() else type(value)
        else:
            hint, value = self.contain(shape, *self.field(depth - 1, in_pydantic))
        if in_pydantic and not self._is_tame and self.choose([True, False]):
            hint = Annotated[hint, self.choose(pydantic_hooks())]
        return hint, value

    def contain(self, shape: str, hint: Any, value: Any) -> tuple[Any, Any]:
        if shape == "named":
            kind = named_tuple(hint)
            return kind, kind(value)
        return {
            "list": (list[hint], [value]),
            "dict": (dict[int, hint], {1: value}),
            "optional": (hint if hint is Any else hint | None, value),
            "tuple": (tuple[int, hint], (1, value)),
        }[shape]

    def record(self, depth: int, in_pydantic: bool = False, libraries: list[str] | None = None) -> Any:
        own = ["dataclass"] if in_pydantic else ["dataclass", "attrs", "struct"]
        library = self.choose(libraries or own + ["model"] * self._with_pydantic)
        name, hints, values = f"Record{next(self._numbers)}", {}, {}
        for number in range(self.choose([1, 2])):
            hints[f"field{number}"], values[f"field{number}"] = self.field(depth, in_pydantic or "model" in library)
        hooks = {}
        if self.is_wild():
            hook = "__attrs_post_init__" if library == "attrs" else "__post_init__"
            hooks[hook] = lambda record: setattr(record, "field0", doubled(record.field0))
        if library == "struct":
            return msgspec.defstruct(name, [*hints.items()], namespace=hooks)(**values)
        if library == "attrs":
            converter = self.choose([doubled, as_bytes]) if self.is_wild() else None
            fields = {each: attrs.field(converter=converter) for each in hints}
            return attrs.define(type(name, (), {"__annotations__": hints, **fields, **hooks}))(**values)
        kind = dataclasses.make_dataclass(name, [*hints.items()], namespace=hooks)
        return kind(**values) if library == "dataclass" else self.model(library, kind, hints, values)

    def model(self, library: str, plain: type, hints: dict[str, Any], values: dict[str, Any]) -> Any:
        import pydantic

        config = self.choose([{"extra": "allow"}, {"ser_json_bytes": "base64"}]) if self.is_wild() else {}
        if "extra" in config:
            values["field_extra"] = self.choose(STRAY_VALUES)
        kind = model(hints, **config) if library == "model" else pydantic.dataclasses.dataclass(plain)
        try:
            return kind(**values)
        except pydantic.ValidationError:
            reject()


def outline(value: Any) -> Any:
    """Return the classes and contents of a value. A tuple or set counts as a list: the manual calls that no change."""
    if isinstance(value, list | tuple | set):
        return [*map(outline, value)]
    if isinstance(value, float):
        return decimal.Decimal(repr(value))  # which it becomes in a field of that type
    if isinstance(value, dict):
        return {key: outline(item) for key, item in value.items()}
    fields = {name: getattr(value, name) for name in ("field0", "field1", "field_extra") if hasattr(value, name)}
    return (type(value), outline(fields)) if fields else value


def quietly_sent(value: Any) -> Any:
    """Send a value without pydantic's own warning of a field that it has not validated."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Pydantic serializer warnings")
        return sent(value)


class ChangeTestCase(ValueTestCase):
    def assert_sent(self, value: Any, expected: Any, changed_field: str | None = None) -> None:
        """Send a value twice, and check its JSON, and that the log has one warning of `changed_field`, or none."""
        events = logged(self)
        self.assertEqual([quietly_sent(value), quietly_sent(value)], [expected, expected])
        self.assertEqual([event["field"] for event in events], [changed_field] if changed_field else [])


class GeneratedClassTests(ValueTestCase):
    def assert_equal_or_reported(self, value: Any) -> None:
        events = logged(self)
        try:
            restored = restore(quietly_sent(value), type(value))
        except (NotJSON, TypeMismatch) as error:
            self.assertRegex(str(error), r"(\.|in )field")
        else:
            if outline(restored) != outline(value):
                self.assertRegex("".join(texts(events)), r"The field \w+\.field", f"{value} became {restored}")

    @given(st.randoms(use_true_random=False))
    @example(random.Random(5))  # arrives
    @example(random.Random(2))  # a hook changes it
    def test_record_with_hooks_and_stray_values_arrives_equal_or_is_reported(self, rng: random.Random) -> None:
        self.assert_equal_or_reported(Generator(rng, is_tame=False, with_pydantic=False).record(2))

    @given(st.randoms(use_true_random=False))
    @example(random.Random(9))  # has nested records
    def test_record_that_matches_its_declaration_is_never_refused(self, rng: random.Random) -> None:
        self.assert_round_trip(Generator(rng, is_tame=True, with_pydantic=bool(find_spec("pydantic"))).record(2))

    @needs_pydantic
    @given(st.randoms(use_true_random=False))
    @example(random.Random(2))  # arrives
    @example(random.Random(1))  # a hook changes it
    def test_model_with_hooks_and_stray_values_arrives_equal_or_is_reported(self, rng: random.Random) -> None:
        generator = Generator(rng, is_tame=False, with_pydantic=True)
        self.assert_equal_or_reported(generator.record(2, libraries=["model", "model dataclass"]))


def record(hint: Any, value: Any, **options: Any) -> Any:
    return dataclasses.make_dataclass("Record", [("data", hint, dataclasses.field(**options))])(value)


class RepeatedHour(datetime.tzinfo):
    def utcoffset(self, when: Any) -> datetime.timedelta:
        return datetime.timedelta(hours=2 - when.fold)


class ChangedRecordTests(ChangeTestCase):
    def test_error_has_the_path_of_the_corrupted_field(self) -> None:
        pair = named_tuple(Any)
        self.assert_refused(record(pair, pair(b"abc")), "Record.data[0]")
        self.assert_refused(Loose(weight=math.inf), "Loose.weight", "inf")

    def test_warning_has_the_path_of_the_changed_field(self) -> None:
        inner = type(record(Any, None))
        value = record(list[inner], [inner(1), inner(Order(1, "tea"))])
        self.assert_sent(value, {"data": [{"data": 1}, {"data": {"number": 1, "item": "tea"}}]}, "Record.data[1].data")

    def test_subclass_in_a_field_of_its_base_class_is_warned_of(self) -> None:
        urgent = dataclasses.make_dataclass("Urgent", [("days", int)], bases=(Order,))
        self.assert_sent(
            record(Order, urgent(1, "tea", 2)), {"data": {"number": 1, "item": "tea", "days": 2}}, "Record.data"
        )

    def test_each_nested_class_that_is_lost_is_warned_of_once_even_behind_another_change(self) -> None:
        names = "Urgent", "Gift", "Bulk"
        urgent, gift, bulk = (dataclasses.make_dataclass(name, [], bases=(Order,))(1, "tea") for name in names)
        kind = dataclasses.make_dataclass("Batch", [("tags", set[int]), ("orders", list[Order])])
        events = logged(self)
        for orders in [], [urgent, urgent], [Order(1, "tea"), urgent, gift, bulk]:
            for _ in range(FIRST_CHECKS + 1):
                sent(kind([1, 1], orders))
        fields = ["Batch.tags", "Batch.orders[0]", "Batch.orders[2]", "Batch.orders[3]"]
        self.assertEqual([event["field"] for event in events], fields)
        self.assertIn("not a Gift", texts(events)[2])

    def test_classes_that_a_program_keeps_creating_are_warned_of_once_per_name(self) -> None:
        kind, events = dataclasses.make_dataclass("Job", [("order", Order)]), logged(self)
        for _ in range(3):
            sent(kind(dataclasses.make_dataclass("Urgent", [], bases=(Order,))(1, "tea")))
        self.assertEqual([event["field"] for event in events], ["Job.order"])

    def test_tuple_in_an_untyped_field_becomes_a_list(self) -> None:
        self.assertEqual(restore(sent(Loose({"size": (1, 2)})), Loose), Loose({"size": [1, 2]}))

    def test_field_that_is_not_compared_may_change(self) -> None:
        self.assert_sent(record(set[int], [1, 1], compare=False), {"data": [1, 1]})
        self.assert_sent(record(set[int], [1, 1]), {"data": [1, 1]}, "Record.data")

    def test_class_without_equality_is_compared_by_its_fields(self) -> None:
        kind = dataclasses.make_dataclass("Record", [("data", Size)], eq=False)
        self.assert_sent([record(kind, kind(Size.LARGE))], [{"data": {"data": "large"}}])
        lossy = dataclasses.make_dataclass("Record", [("data", set[int])], eq=False)
        self.assert_sent(record(lossy, lossy([1, 1])), {"data": {"data": [1, 1]}}, "Record.data.data")

    def test_plain_value_arrives_as_the_type_that_its_field_declares(self) -> None:
        for hint, value, expected in [
            (uuid.UUID, str(uuid.UUID(int=7)), uuid.UUID(int=7)),
            (decimal.Decimal, 0.1, decimal.Decimal("0.1")),
            (datetime.datetime, WHEN.isoformat(), WHEN),
            (list[Size], ["large"], [Size.LARGE]),
            (Order, {"number": 1, "item": "tea"}, Order(1, "tea")),
            (set[int], [1, 2], {1, 2}),
            (list[int], {1}, [1]),
        ]:
            given = record(hint, value)
            self.assertEqual(restore(sent(given), type(given)).data, expected)

    def test_plain_value_that_a_hook_changes_again_is_warned_of(self) -> None:
        hooks = {"__post_init__": lambda each: setattr(each, "data", each.data * 2)}
        kind = dataclasses.make_dataclass("Record", [("data", decimal.Decimal)], namespace=hooks)
        self.assert_sent(kind(1), {"data": 2}, "Record.data")

    def test_dict_with_a_key_that_its_declared_class_lacks_is_warned_of(self) -> None:
        fields = {"number": 1, "item": "tea", "note": "hot"}
        self.assert_sent(record(Order, fields), {"data": fields}, "Record.data")

    def test_time_in_the_repeated_hour_of_daylight_saving_is_sent(self) -> None:
        when = datetime.datetime(2026, 10, 25, 2, 30, tzinfo=RepeatedHour(), fold=1)
        self.assertEqual(sent(record(datetime.datetime, when)), {"data": "2026-10-25T02:30:00+01:00"})

    def test_value_that_its_own_class_rejects_is_left_to_the_receiver(self) -> None:
        self.assert_mismatch(sent(Order(None, "tea")), Order, "`$.number`")

    def test_record_in_a_generic_field_is_checked_against_its_own_class(self) -> None:
        self.assert_round_trip(Envelope([Order(1, "tea")]), Envelope[list[Order]])
        self.assert_sent(Envelope([record(set[int], [1, 1])]), {"body": [{"data": [1, 1]}]}, "Record.data")
        self.assert_refused(record(Envelope, Envelope(RAW)), "Record.data.body")

    def test_generic_type_without_its_parameter_is_warned_of_once(self) -> None:
        box = dataclasses.make_dataclass("Box", [("body", T)], bases=(Envelope[T],))
        events = logged(self)
        for kind in box, box, box[bytes], box[Any]:
            check_type(kind)
        self.assertEqual([event["name"] for event in events], ["Box"])


def converting(hint: Any, converter: Any) -> Any:
    return attrs.define(
        type("Record", (), {"__annotations__": {"data": hint}, "data": attrs.field(converter=converter)})
    )


class AttrsTests(ChangeTestCase):
    def test_converted_value_is_not_converted_again(self) -> None:
        kind = converting(int, lambda euros: euros * 100)
        self.assert_round_trip(kind(3))

    def test_converted_tuple_needs_its_declaration(self) -> None:
        self.assert_round_trip(converting(tuple[int, ...], tuple)([1]))
        self.assert_sent(converting(Any, tuple)([1]), {"data": [1]}, "Record.data")

    def test_default_that_depends_on_the_instance_can_be_sent_but_is_refused_as_a_type(self) -> None:
        @attrs.define
        class Span:
            start: int
            end: int = attrs.field()

            @end.default
            def _after_start(self) -> int:
                return self.start + 1

        self.assertEqual(sent(Span(1)), {"start": 1, "end": 2})
        self.assertRaisesRegex(TypeError, r"type=Span: .*@field\.default", check_type, Span)


@needs_pydantic
class ChangedModelTests(ChangeTestCase):
    def test_validator_that_turns_base64_into_other_bytes_is_refused(self) -> None:
        import pydantic

        kind = model({"raw": Annotated[bytes, pydantic.BeforeValidator(as_bytes)]})
        self.assert_refused(kind(raw=b"abcd"), "Model.raw")
        self.assert_refused(record(kind, kind(raw=b"abcd")), "Record.data.raw")

    def test_handler_of_a_wrap_serializer_writes_base64(self) -> None:
        import pydantic

        kind = model({"raw": Annotated[bytes, pydantic.WrapSerializer(lambda value, handler: handler(value))]})
        self.assertEqual(sent(kind(raw=RAW)), {"raw": "//4A+w=="})
        self.assert_round_trip(kind(raw=RAW))

    def test_default_that_pydantic_has_not_converted_arrives_as_its_declared_type(self) -> None:
        import pydantic

        kind = pydantic.create_model(
            "Defaults",
            __config__=pydantic.ConfigDict(use_enum_values=True),
            size=(Size, Size.LARGE),
            url=(pydantic.HttpUrl, "http://example.org"),
            price=(decimal.Decimal, 0.1),
        )
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", "Pydantic serializer warnings")
            restored = restore(sent(kind()), kind)
        self.assertEqual(restored, kind(size="large", url="http://example.org", price="0.1"))
        self.assert_refused(
            pydantic.create_model("Secret", key=(pydantic.SecretStr, pydantic.SecretStr("a")))(), ".key"
        )

    def test_string_that_arrives_as_another_choice_of_its_union_is_warned_of(self) -> None:
        kind, text = model({"when": datetime.datetime | str}), "2026-01-01T00:00:00"
        is_changed = kind.model_validate_json(f'{{"when": "{text}"}}').when != text  # depends on pydantic's version
        self.assert_sent(kind(when=text), {"when": text}, "Model.when" if is_changed else None)

    def test_extra_field_that_is_not_json_keeps_the_format_of_pydantic(self) -> None:
        self.assert_sent(model({}, extra="allow")(level=[0.5]), {"level": [0.5]})
        self.assert_sent(model({}, extra="allow")(level=Size.LARGE), {"level": "large"}, "Model.level")
        self.assert_sent(model({}, extra="allow")(level=b"abcd"), {"level": "abcd"}, "Model.level")
        self.assert_sent(model({}, extra="allow")(level=uuid.UUID(int=0)), {"level": NIL}, "Model.level")

    def test_fields_of_an_unvalidated_update_take_their_declared_types(self) -> None:
        address = model({"city": str})
        kind = model({"address": address, "size": Size, "tags": list[str]})
        stored = kind(address=address(city="Oslo"), size=Size.LARGE, tags=[])
        updated = stored.model_copy(update={"address": {"city": "Rome"}, "size": "large", "tags": {"gift"}})
        self.assert_sent(updated, {"address": {"city": "Rome"}, "size": "large", "tags": ["gift"]})

    def test_row_of_an_orm_that_skips_validation_is_sent(self) -> None:
        class Row(model({"owner": uuid.UUID, "price": decimal.Decimal})):
            def __init__(self, **fields: Any) -> None:
                self.__setstate__(self.model_construct(**fields).__getstate__())

        row = Row(owner=uuid.UUID(int=0), price=decimal.Decimal("1.10"))
        self.assert_sent(row, {"owner": NIL, "price": "1.10"}, "Row.owner")

    def test_deliberate_conversion_is_sent_with_a_warning(self) -> None:
        from pydantic import AfterValidator, PlainSerializer

        for hint, value, expected in [
            (Annotated[float, PlainSerializer(lambda number: round(number, 1))], 0.25001, 0.3),
            (Annotated[float | None, PlainSerializer(lambda number: None)], math.nan, None),
            (Annotated[bytes, PlainSerializer(lambda raw: raw.hex())], b"\xff", "ff"),
            (Annotated[int, AfterValidator(doubled)], 1, 2),
        ]:
            self.assert_sent(model({"data": hint})(data=value), {"data": expected}, "Model.data")

    def test_secret_that_its_serializer_reveals_is_sent(self) -> None:
        from pydantic import PlainSerializer, SecretStr

        kind = model({"key": Annotated[SecretStr, PlainSerializer(lambda key: key.get_secret_value())]})
        self.assert_sent(kind(key="hunter2"), {"key": "hunter2"})

    def test_asterisks_in_an_ordinary_string_are_sent(self) -> None:
        self.assert_sent(model({"text": str})(text="*" * 10), {"text": "*" * 10})

    def test_corruption_is_refused_after_any_number_of_intact_values(self) -> None:
        from pydantic import BeforeValidator, SecretStr

        encoded, photo = Annotated[bytes, BeforeValidator(as_bytes)], model({"raw": bytes})
        for hint, intact, corrupted, words in [
            (encoded, b"", b"abcd", "base64 text"),
            (list[encoded | None], [None], [None, b"abcd"], "base64 text"),
            (bytes, b"abcd", "abcd", "decoded as base64"),
            (list[photo], [photo(raw=RAW)], [photo(raw=RAW), {"raw": b"abcd"}], "decoded as base64"),
            (SecretStr, SecretStr(""), SecretStr("hunter2"), "asterisks"),
        ]:
            kind = model({"data": hint})
            for _ in range(2 * FIRST_CHECKS):
                sent(kind.model_construct(data=intact))
            for _ in range(2):
                error = self.assertRaises(NotJSON, quietly_sent, kind.model_construct(data=corrupted))
                self.assertRegex(str(error), rf'Model\.data.*{words}.*model_dump\(mode="json"\)')

    def test_new_subclass_is_reported_wherever_it_is_nested_after_any_number_of_intact_values(self) -> None:
        from pydantic import RootModel, create_model

        order = model({"item": str})
        urgent = create_model("Urgent", days=(int, 2), __base__=order)
        job = model({"order": order})
        for hint, wrap in [
            (order, lambda each: each),
            (order | None, lambda each: each),
            (Annotated[order | int, "note"], lambda each: each),
            (list[order], lambda each: [*[order(item="tea")] * 300, each]),
            (tuple[int, order], lambda each: (1, each)),
            (dict[str, list[order | None]], lambda each: {"a": [], "b": [None, each]}),
            (abc.Sequence[order], lambda each: [each]),
            (abc.Mapping[str, order], lambda each: collections.UserDict(a=each)),
            (list[job], lambda each: [job(order=each)]),
            (RootModel[list[order]], lambda each: [each]),
        ]:
            kind, events = model({"data": hint}), logged(self)
            for _ in range(FIRST_CHECKS + 1):
                quietly_sent(kind(data=wrap(order(item="tea"))))
            self.assertEqual(texts(events), [], hint)
            quietly_sent(kind(data=wrap(urgent(item="tea"))))
            self.assertRegex("".join(texts(events)), r"The field Model\.data", hint)

    def test_first_record_in_an_untyped_field_is_reported_after_any_number_of_json_values(self) -> None:
        for hint, value in (Any, Order(1, "tea")), (list, [1, Order(1, "tea")]), (dict, {"a": [Order(1, "tea")]}):
            for kind in model({"data": hint}), dataclasses.make_dataclass("Model", [("data", hint)]):
                for _ in range(FIRST_CHECKS + 1):
                    sent(kind(data=[] if hint is list else {}))
                events = logged(self)
                sent(kind(data=value))
                self.assertRegex("".join(texts(events)), r"The field Model\.data", (hint, kind))

    def test_secret_in_a_field_of_another_type_is_refused_after_intact_values(self) -> None:
        from pydantic import SecretStr

        kind = model({"name": str})
        for _ in range(2 * FIRST_CHECKS):
            sent(kind(name="Ann"))
        self.assertRaisesRegex(NotJSON, r"Model\.name", quietly_sent, kind.model_construct(name=SecretStr("hunter2")))

    def test_nan_is_refused_where_pydantic_would_write_null(self) -> None:
        kind, loose = model({"number": str}, extra="allow"), model({"anything": Any})
        for fields in {"number": math.nan}, {"extra": [math.inf]}, {"extra": loose(anything=math.nan)}:
            value = kind(number="").model_copy(update=fields)
            self.assertRaisesRegex(NotJSON, "the number|The number", quietly_sent, value)

    def test_sender_validates_only_a_sample_and_still_finds_a_late_change(self) -> None:
        from pydantic import AfterValidator

        validated: list[int] = []
        kind = model({"data": Annotated[int, AfterValidator(lambda number: validated.append(number) or abs(number))]})
        events = logged(self)
        for number in range(CHECK_INTERVAL + 1):
            sent(kind.model_construct(data=number if number < FIRST_CHECKS else -number))
        self.assertEqual(validated, [*range(FIRST_CHECKS), -CHECK_INTERVAL])
        self.assertEqual([event["field"] for event in events], ["Model.data"])

    def test_cycle_that_a_serializer_breaks_is_sent(self) -> None:
        from pydantic import PlainSerializer

        kind = model({"raw": bytes, "parent": Annotated[object, PlainSerializer(lambda parent: None)]})
        value = kind(raw=b"", parent=None)
        value.parent = [value]
        self.assert_sent(value, {"raw": "", "parent": None}, "Model.parent")

    def test_secret_is_refused_unless_it_is_excluded(self) -> None:
        from pydantic import Field, SecretStr

        error = self.assertRaises(NotJSON, sent, model({"key": SecretStr})(key="hunter2"))
        self.assertIn("Model.key", str(error))
        self.assertNotIn("hunter2", str(error))
        self.assertEqual(sent(model({"key": (SecretStr, Field("", exclude=True))})(key="hunter2")), {})

    def test_model_in_a_field_of_a_bound_type_variable_keeps_its_bytes(self) -> None:
        import pydantic

        inner, bound = model({"raw": bytes}), TypeVar("bound", bound=pydantic.BaseModel)
        box = type(pydantic.BaseModel)(
            "Box",
            (pydantic.BaseModel, Generic),
            {"__annotations__": {"body": bound}, "__orig_bases__": (pydantic.BaseModel, Generic[bound])},
        )
        self.assertEqual(restore(sent(box(body=inner(raw=b"abcd"))), box[inner]).body.raw, b"abcd")

    def test_model_that_contains_itself_is_refused(self) -> None:
        endless = model({"next": Any})(next=None)
        endless.next = endless
        self.assert_refused(endless, "Model")
