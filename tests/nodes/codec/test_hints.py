"""`type=` and the sender's checks understand aliases, constraints and the defaults of type parameters."""

import dataclasses
import datetime
from collections.abc import Callable
from typing import Annotated, Any, Final, Literal, NamedTuple, NewType, TypeAliasType, TypedDict, TypeVar

import attrs
import msgspec
from hypothesis import given
from hypothesis import strategies as st

from tests.logs import logged, texts
from tests.nodes.codec.test_round_trip import needs_pydantic
from tests.nodes.codec.test_typed import RAW, WHEN, Envelope, Order, ValueTestCase, model, sent
from twisted_p2p import NotJSON, TypeMismatch
from twisted_p2p.nodes.codec.typed import check_type, restore

type Json = dict[str, Json] | list[Json] | str | int | None
type Payload = dict[str, Any]
type Chunks[T = bytes] = list[T]
type Swapped[V, K] = dict[K, V]
type Same[T] = T
type Row[First, *Rest] = tuple[*Rest, First]
type Children = list[Tree]


@dataclasses.dataclass
class Tree:
    children: Children


@dataclasses.dataclass
class Box[T = bytes]:
    body: T
    ratio: float = 0.0


def record_of(hint: Any) -> Any:
    return dataclasses.make_dataclass("Record", [("data", hint)])


def alias_of(hint: Any) -> Any:
    return TypeAliasType("Alias", hint)


class HintTestCase(ValueTestCase):
    def assert_unsupported(self, kind: Any, words: str) -> None:
        self.assertIn(words, str(self.assertRaises(TypeError, check_type, kind)))


class AliasTests(HintTestCase):
    def test_parameters_are_bound_by_their_declared_order(self) -> None:
        self.assertEqual(restore({"1": "AA=="}, Swapped[bytes, int]), {1: b"\0"})
        self.assertEqual(restore(["AA==", "a", 1], Row[int, bytes, str]), (b"\0", "a", 1))
        self.assertEqual(restore([["AA=="]], Same[Chunks[Chunks[bytes]]]), [[b"\0"]])
        self.assert_unsupported(Same[int, str], "too many parameters")

    def test_default_of_a_parameter_applies_without_a_warning(self) -> None:
        events = logged(self)
        for kind in Box, Chunks, list[Box]:
            check_type(kind)
        self.assertEqual(texts(events), [])
        self.assert_round_trip(Box(RAW))
        self.assert_round_trip([Box(RAW)], list[Box])
        self.assertEqual(restore(["AA=="], Chunks), [b"\0"])
        self.assert_round_trip(Box(WHEN), Box[datetime.datetime])

    def test_sender_checks_a_record_whose_parameter_differs_from_the_default(self) -> None:
        @dataclasses.dataclass
        class Counted[T = bytes]:
            body: T
            count: int

            def __post_init__(self) -> None:
                self.count += 1

        events = logged(self)
        sent(Counted(5, 0))
        self.assertIn("Counted.count", "".join(texts(events)))

    def test_missing_parameter_in_an_alias_is_logged(self) -> None:
        events = logged(self)
        check_type(alias_of(list[Envelope]))
        self.assertIn("lacks a type parameter", "".join(texts(events)))

    def test_field_that_msgspec_would_misread_is_refused_with_its_replacement(self) -> None:
        self.assert_unsupported(record_of(Chunks), "Write list[bytes]")
        self.assert_unsupported(record_of(list[Box]), "Box[bytes]")
        self.assert_unsupported(dataclasses.make_dataclass("Child", [], bases=(Box,)), "Box[bytes]")
        self.assert_unsupported(record_of(Swapped[bytes, str]), "Write dict[str, bytes]")
        for kind in record_of(Chunks[int]), record_of(Box[int]), Tree:
            check_type(kind)

    def test_extra_items_that_would_be_lost_are_refused(self) -> None:
        self.assert_unsupported(TypedDict("Open", {"a": int}, extra_items=int), "extra items")
        check_type(TypedDict("Closed", {"a": int}, closed=True))

    def test_recursive_alias_is_refused_but_recursion_through_a_class_works(self) -> None:
        for kind in Json, list[Json], record_of(Json):
            self.assert_unsupported(kind, "refers to itself")
        self.assert_round_trip([Tree([Tree([])])], Children)

    def test_sender_checks_every_level_of_a_recursive_alias(self) -> None:
        kind = record_of(Json)
        self.assertEqual(sent(kind({"a": [{"b": "c"}]})), {"data": {"a": [{"b": "c"}]}})
        self.assert_refused(kind({"a": [{"b": RAW}]}), "Record.data", "base64")
        self.assert_refused(kind({"a": [{1: None}]}), "Record.data", "the key 1")

    def test_sender_looks_through_aliases_new_types_and_qualifiers(self) -> None:
        for hint in Payload, NewType("Stock", Payload), Final[Payload], alias_of(Annotated[Payload, "doc"]) | None:
            self.assert_refused(record_of(hint)({"stock": {7: 3}}), "the key 7")


@needs_pydantic
class ConstraintTests(HintTestCase):
    def test_pydantic_constraint_applies_wherever_it_is_written(self) -> None:
        import pydantic
        import typing_extensions

        for hint in pydantic.PositiveInt, Annotated[int, pydantic.Field(gt=0)], alias_of(pydantic.PositiveInt):
            for kind, wrap in (
                (hint, lambda number: number),
                (list[hint | None], lambda number: [number]),
                (record_of(hint), lambda number: {"data": number}),
                (Envelope[hint], lambda number: {"body": number}),
                (TypedDict("Typed", {"data": hint}), lambda number: {"data": number}),
                (typing_extensions.TypedDict("Typed", {"data": hint}), lambda number: {"data": number}),
                (NamedTuple("Named", [("data", hint)]), lambda number: [number]),
            ):
                check_type(kind)
                self.assertEqual(sent(restore(wrap(1), kind)), wrap(1))
                self.assert_mismatch(wrap(-1), kind, "greater than 0")

    def test_field_as_the_default_of_a_dataclass_applies(self) -> None:
        import pydantic

        kind = dataclasses.make_dataclass("Record", [("data", int, pydantic.Field(gt=0, alias="Data"))])
        self.assert_round_trip(kind(1))
        self.assert_mismatch({"data": -1}, kind, "greater than 0")

    def test_aliases_of_models_validators_and_recursive_fields_work(self) -> None:
        import pydantic

        cat, dog = model({"lives": int}), model({"tricks": Json})
        self.assertEqual(restore({"tricks": [{"a": 1}]}, alias_of(cat | dog)), dog(tricks=[{"a": 1}]))
        self.assertEqual(restore({"lives": 9}, alias_of(Annotated[cat, pydantic.AfterValidator(str)])), "lives=9")

    def test_constraint_that_cannot_apply_is_refused(self) -> None:
        import pydantic

        for kind in (
            attrs.make_class("Record", {"data": attrs.field(type=pydantic.PositiveInt)}),
            msgspec.defstruct("Record", [("data", alias_of(pydantic.PositiveInt))]),
        ):
            self.assert_unsupported(kind, "only pydantic applies Gt(gt=0)")
        positive = Annotated[int, msgspec.Meta(gt=0)]
        for kind in model({"a": positive}), record_of(model({"a": alias_of(positive)})), tuple[model({}), positive]:
            self.assert_unsupported(kind, "would ignore msgspec.Meta(gt=0)")

    def test_metadata_without_a_constraint_changes_nothing(self) -> None:
        import pydantic

        check_type(msgspec.defstruct("Record", [("data", Annotated[int, pydantic.Field(description="a")])]))
        check_type(model({"a": Annotated[int, msgspec.Meta(description="a")]}))
        self.assert_mismatch("7", Annotated[int, pydantic.Field(description="a")], "got `str`")

    def test_serializers_and_other_objects_in_metadata_do_not_select_pydantic(self) -> None:
        import annotated_types
        import pydantic

        note = type("Note", (annotated_types.BaseMetadata,), {})()
        for each in pydantic.PlainSerializer(str), pydantic.WrapSerializer(lambda a, _: a), model({})(), note:
            check_type(msgspec.defstruct("Record", [("data", Annotated[int, each])]))
            self.assert_mismatch({"data": "7"}, record_of(Annotated[int, each]), "got `str`")

    def test_negated_predicate_applies_and_a_timezone_is_refused(self) -> None:
        import annotated_types

        self.assert_mismatch({"data": "a"}, record_of(Annotated[str, annotated_types.Not(str.islower)]), "failed")
        aware = Annotated[datetime.datetime, annotated_types.Timezone(...)]
        self.assert_unsupported(record_of(aware), "msgspec.Meta(tz=")
        check_type(model({"a": aware}))

    def test_model_may_convert_a_constrained_struct_itself(self) -> None:
        import pydantic

        struct = msgspec.defstruct("Record", [("data", Annotated[int, msgspec.Meta(gt=0)])])
        kind = model({"a": Annotated[struct, pydantic.PlainValidator(lambda each: msgspec.convert(each, struct))]})
        check_type(kind)
        self.assertEqual(restore({"a": {"data": 1}}, kind).a, struct(1))

    def test_parameter_of_a_base_class_is_not_dropped_because_of_a_constraint(self) -> None:
        import pydantic

        def child(base: Any, **fields: Any) -> Any:
            return dataclasses.make_dataclass("Child", fields.items(), bases=(base,), kw_only=True)

        count = pydantic.PositiveInt
        for kind in child(Envelope[count]), child(Envelope[bytes], count=count):
            self.assert_unsupported(kind, "Declare the field body again")
        for kind in child(Envelope, count=count), child(Envelope[Any], count=count), child(Envelope[count], body=count):
            check_type(kind)

    def test_field_without_init_arrives_beside_a_constraint(self) -> None:
        import pydantic

        fields = [("count", pydantic.PositiveInt), ("state", str, dataclasses.field(init=False, default="new"))]
        kind = dataclasses.make_dataclass("Record", fields)
        self.assertEqual(restore({"count": 1, "state": "done"}, kind).state, "done")
        self.assertEqual(restore({"count": 1}, kind).state, "new")
        kind = dataclasses.make_dataclass("Record", [fields[0], ("state", str, dataclasses.field(init=False))])
        self.assert_unsupported(kind, "would omit Record.state")
        check_type(type("Child", (kind,), {"__post_init__": lambda _: None}))

    def test_model_in_a_field_leaves_the_other_fields_strict(self) -> None:
        kind = dataclasses.make_dataclass("Record", [("pet", model({"lives": int})), ("count", int)])
        self.assert_mismatch({"pet": {"lives": 9}, "count": "7"}, kind, "got `str`")

    def test_constrained_text_and_bytes_are_not_converted_to_each_other(self) -> None:
        import pydantic

        self.assert_mismatch(b"test", Annotated[str, pydantic.Field(min_length=1)], "got `bytes`")
        self.assert_mismatch("test", Annotated[bytes, pydantic.Field(min_length=1)], "got `str`")

    def test_union_of_text_and_bytes_is_refused_through_an_alias(self) -> None:
        text = alias_of(str | int)
        self.assert_unsupported(model({"a": text | bytes}), "ambiguous")
        self.assert_unsupported(model({"a": text | bytes, "b": text}), "ambiguous")


class FrozenDictTests(ValueTestCase):
    def test_frozendict_is_sent_like_a_dict(self) -> None:
        self.assertEqual(sent(frozendict(a=[frozendict(b=Order(1, "tea"))])), {"a": [{"b": sent(Order(1, "tea"))}]})
        self.assertEqual(sent(Envelope(frozendict(a=1))), {"body": {"a": 1}})
        self.assert_round_trip(record_of(frozendict[int, bytes])(frozendict({1: RAW})))
        self.assert_refused(frozendict({1: 2}), "the key 1")

    @needs_pydantic
    def test_secret_and_key_in_a_frozendict_are_refused(self) -> None:
        import pydantic

        self.assert_refused(model({"a": frozendict})(a=frozendict({1: 2})), "the key 1")
        self.assert_refused(model({"a": frozendict[str, pydantic.SecretStr]})(a={"b": "c"}), "asterisks")


T = TypeVar("T")
LEAVES = (
    *(int, str, bytes, Any, datetime.datetime, Order, Literal["AA=="]),
    Annotated[int, msgspec.Meta(gt=0)],
)
SHAPES: tuple[Callable[[Any], Any], ...] = (
    lambda item: list[item],
    lambda item: dict[str, item],
    lambda item: frozendict[str, item],
    lambda item: tuple[item, ...],
    lambda item: item | None,
    lambda item: Envelope[item],
)
VALUES = st.recursive(
    st.sampled_from([1, -1, None, "AA==", "a", RAW, WHEN, Order(1, "tea"), {1: 2}]),
    lambda item: item.map(lambda each: [each]) | item.map(lambda each: {"body": each}),
    max_leaves=3,
)


@st.composite
def spellings(draw: st.DrawFn, leaves: tuple[Any, ...]) -> tuple[Any, Any]:
    """Draw a type, and the same type with plain and generic aliases at random levels."""
    plain = aliased = draw(st.sampled_from(leaves))
    for shape in draw(st.lists(st.sampled_from(SHAPES), max_size=2)):
        if draw(st.booleans()):
            aliased = alias_of(aliased)
        generic = TypeAliasType("Generic", shape(T), type_params=(T,))
        plain, aliased = shape(plain), generic[aliased] if draw(st.booleans()) else shape(aliased)
    return plain, alias_of(aliased)


def behaviour(hint: Any, value: Any, holder: Callable[[Any], Any]) -> list[Any]:
    """Return what happens to a value that is received as `hint`, and that is sent and received in a field of it."""
    kind = holder(hint)

    def receive(plain: Any, kind: Any) -> Any:
        check_type(kind)
        return restore(plain, kind)

    found = []
    for step in (
        lambda: receive(sent(value), hint),
        lambda: receive({"data": sent(value)}, kind).data,
        lambda: sent(kind(data=value)),
    ):
        try:
            found.append(step())
        except (NotJSON, TypeMismatch, TypeError, ValueError) as error:
            found.append(type(error))
    return found


class AliasPropertyTests(ValueTestCase):
    @given(spellings(LEAVES), VALUES)
    def test_type_and_its_alias_behave_alike(self, hints: tuple[Any, Any], value: Any) -> None:
        self.assertEqual(*(behaviour(hint, value, record_of) for hint in hints))

    @needs_pydantic
    @given(st.data(), VALUES)
    def test_pydantic_type_and_its_alias_behave_alike(self, data: st.DataObject, value: Any) -> None:
        import pydantic

        hints = data.draw(spellings((*LEAVES, pydantic.PositiveInt, model({"body": bytes}))))
        holder = data.draw(st.sampled_from([record_of, lambda hint: model({"data": hint})]))
        self.assertEqual(*(behaviour(hint, value, holder) for hint in hints))
