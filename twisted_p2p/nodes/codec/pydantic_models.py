"""Converts pydantic models to JSON and back. This module is imported only if the application uses pydantic.

Pydantic's own JSON does not always restore the value: it writes bytes as UTF-8 text and NaN as null, and it may read
other aliases than it writes. We therefore compile a corrected copy of the model's core schema.

Models are written with their serialization aliases, which `type=` accepts in addition to the validation aliases. Extra
fields arrive as plain JSON. Unvalidated fields, as after `model_copy(update=...)` or `model_construct`, are sent too,
and so are the rows of a SQLModel table. A bytes field with its own serializer, and a model that sets `val_json_bytes`
or defines `__init__`, keep their own format.
"""

import threading
from collections.abc import Callable, Collection
from typing import Any

import msgspec
import pydantic
from pydantic_core import PydanticSerializationUnexpectedValue, SchemaSerializer, SchemaValidator, core_schema

from twisted_p2p.errors import NotJSON, TypeMismatch
from twisted_p2p.nodes.codec.hints import is_pydantic
from twisted_p2p.nodes.codec.plain_json import check_key, to_plain_json

_FIELDS = "model-field", "dataclass-field", "typed-dict-field"
_USER_DATA = "default", "metadata", "expected", "members", "config", "custom_error_context"
"""The keys of a schema whose values are not schemas."""
_COMPLETE = "__pydantic_complete__"
_compiling = threading.Lock()


class PydanticCodec:
    """Converts the values of one type. Raises TypeError or NameError if the type is not supported.

    Args:
        convert_untyped: converts a part that is declared as `Any` to plain JSON. Raises NotJSON.
        plain_classes: the classes whose instances the sender writes with msgspec.
    """

    def __init__(
        self, kind: Any, convert_untyped: Callable[[Any], Any] = to_plain_json, plain_classes: Collection[type] = ()
    ) -> None:
        self._convert_untyped, self._plain_classes = convert_untyped, plain_classes
        self._classes: set[type] = set()
        try:
            adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(kind)
            adapter.rebuild()
            original: dict[str, Any] = dict(adapter.core_schema)
            self._definitions = {each["ref"]: each for each in original.get("definitions", ())}
            schema = self._adapt(original)
        except pydantic.PydanticUserError as error:
            raise TypeError(error.message) from None
        with _compiling:
            # For a class that is marked as complete, pydantic ignores the schema and reuses what it has compiled.
            complete = [each for each in self._classes if vars(each).get(_COMPLETE)]
            try:
                for each in complete:
                    setattr(each, _COMPLETE, False)
                self._validator = SchemaValidator(schema)
                # This setting covers the parts without a schema, such as extra fields.
                self._serializer = SchemaSerializer(schema, {"ser_json_inf_nan": "constants"})
            finally:
                for each in complete:
                    setattr(each, _COMPLETE, True)

    def to_builtins(self, value: Any, fields: set[str] | None = None) -> Any:
        """Convert a value, or only some of its fields, to lists, dicts and scalars. Raises NotJSON."""
        try:
            return self._serializer.to_python(value, mode="json", include=fields, by_alias=True, round_trip=True)
        except ValueError as error:
            raise NotJSON(str(error).rpartition("NotJSON: ")[2]) from None

    def restore(self, value: Any) -> Any:
        """Validate a received value, and convert it. Raises TypeMismatch."""
        try:
            if isinstance(value, bytes):
                if isinstance(restored := self._validator.validate_python(value), str):
                    raise TypeMismatch("Expected `str`, got `bytes`")
                return restored
            # Only in JSON mode does a strict model accept a string for a datetime or a UUID.
            return self._validator.validate_json(msgspec.json.encode(value))
        except pydantic.ValidationError as error:
            first = error.errors(include_url=False)[0]
            path = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in first["loc"])
            raise TypeMismatch(f"{first['msg']} - at `${path}`" if path else first["msg"]) from None

    def _adapt(self, node: Any, field: str = "") -> Any:
        """Return a corrected copy of a part of a core schema, which belongs to the field of this name."""
        if isinstance(node, list | tuple):
            return type(node)(self._adapt(each, field) for each in node)
        if not isinstance(node, dict):
            return node
        kind = node.get("type")
        if isinstance(node.get("name"), str):
            field = node["name"]
        if not isinstance(kind, str):  # fields by name, the choices of a union by tag, or a function's parameter
            return {key: self._adapt(each, field if key == "schema" else key) for key, each in node.items()}
        if _has_own_format(node):
            return node
        if kind == "union" and {"str", "bytes"} <= self._types_in(node, set()):
            raise TypeError(f"the union of str and bytes in {field or 'a field'} is ambiguous in JSON")
        node = {key: each if key in _USER_DATA else self._adapt(each, field) for key, each in node.items()}
        if kind == "bytes":
            own = {key: node.pop(key) for key in ("ref", "serialization") if key in node}
            wrapped = core_schema.no_info_before_validator_function(
                _from_base64, node, serialization=_serialized_by(_to_base64)
            )
            if own.get("serialization", {}).get("type") == "function-wrap":  # its handler must write base64
                own["serialization"].setdefault("schema", wrapped)
            return {**wrapped, **own}
        if kind in ("model", "definition-ref") and node.get("serialization", {}).get("type") == "any":
            # Pydantic would write the instance with its class's original schema.
            node["serialization"] = _serialized_by(
                lambda value: self._convert_untyped(value) if hasattr(value, "__pydantic_validator__") else value
            )
        if kind == "any":
            node.setdefault("serialization", _serialized_by(self._convert_untyped))
        elif kind in ("dict", "frozendict") and node.get("keys_schema", {}).get("type") == "any":
            node["keys_schema"]["serialization"] = _serialized_by(check_key)
        elif kind in ("model", "dataclass", "typed-dict") and "cls" in node:
            self._classes.add(node["cls"])
            node["config"] = {**node.get("config", {}), "ser_json_inf_nan": "constants", "validate_by_alias": True}
            if not is_pydantic(node["cls"]):  # msgspec may have written it, without pydantic's aliases
                node["config"]["validate_by_name"] = True
            if kind == "dataclass" and node["cls"] in self._plain_classes:
                _accept_fields_without_init(node["schema"])
        elif "fields" in node:
            _accept_written_names(node["fields"])
        return node

    def _types_in(self, node: dict[str, Any], seen: set[str]) -> set[str]:
        """Return the types of a union's choices. An alias among them becomes a reference, or a union of its own."""
        if node["type"] == "definition-ref" and node["schema_ref"] not in seen:
            return self._types_in(self._definitions[node["schema_ref"]], seen | {node["schema_ref"]})
        if node["type"] == "nullable":
            return self._types_in(node["schema"], seen)
        if node["type"] == "union":
            return {name for each in node["choices"] if isinstance(each, dict) for name in self._types_in(each, seen)}
        return {node["type"]}


def _has_own_format(node: dict[str, Any]) -> bool:
    """Return whether the application decides how this part is written, so that we must not interfere.

    A custom `__init__` always validates with the class's original schema.
    """
    is_custom = node.get("serialization", {}).get("type") == "function-plain"
    return bool(is_custom or node.get("custom_init") or node.get("config", {}).get("val_json_bytes", "utf8") != "utf8")


def _accept_written_names(fields: dict[str, Any] | list[Any]) -> None:
    """Make each field accept the name under which it is written, in addition to its validation aliases."""
    for name, field in fields.items() if isinstance(fields, dict) else [(each["name"], each) for each in fields]:
        written, read = field.get("serialization_alias", name), field.get("validation_alias", name)
        if field["type"] in _FIELDS and read != written:
            paths = [[read]] if isinstance(read, str) else read if isinstance(read[0], list) else [read]
            field["validation_alias"] = [[written], *paths]


def _accept_fields_without_init(arguments: dict[str, Any]) -> None:
    """Make the fields with `init=False` take their received values, as msgspec does."""
    for field in arguments.get("fields", ()):
        field["init"] = True


def _serialized_by(function: Callable[[Any], Any]) -> core_schema.SerSchema:
    return core_schema.plain_serializer_function_ser_schema(function, when_used="json")


def _to_base64(value: Any) -> Any:
    if not isinstance(value, (bytes, bytearray)):
        raise PydanticSerializationUnexpectedValue("Expected bytes")  # a union then tries its next choice
    return msgspec.to_builtins(value)


def _from_base64(value: Any) -> Any:
    try:
        return msgspec.convert(value, bytes) if isinstance(value, str) else value
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None
