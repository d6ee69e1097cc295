"""Generates the OpenAPI 3.1 description of the HTTP API from its routing table."""

import inspect
import re
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from twisted_p2p.nodes.package_version import installed_version
from twisted_p2p.web.api_base import EVENT_STREAM, JSON, OCTET_STREAM, fields_beside_bytes
from twisted_p2p.web.responses import ErrorResponse, Readiness, ResponseBody
from twisted_p2p.web.route import ApiRoute, Parameter

_Json = dict[str, Any]

_INTRODUCTION = (
    "Controls one peer of a twisted_p2p network. Times are in seconds. Later releases may add fields to responses. "
    "For a stream of server-sent events, `x-event-data` is the schema of each event's data."
)
_COMMON_ERRORS = {
    400: "The request is invalid.",
    401: "The access token is missing or wrong.",
    403: "The host or the origin is not allowed.",
    413: "The body or a message is too large.",
    415: "The request has an unsupported content type.",
    431: "The URL and the headers are too large.",
    503: "The peer is overloaded or shutting down, or its disk is full.",
}
_SERVERS = [
    {"url": "/", "description": "The main network."},
    {
        "url": "/api/groups/{group}",
        "description": "One of the peer's groups. Status 404 means that the peer is not in it, and 409 that it has not "
        "joined it yet.",
        "variables": {"group": {"default": "video"}},
    },
]
_SECURITY_SCHEMES = {
    "bearer": {"type": "http", "scheme": "bearer"},
    "token": {"type": "apiKey", "in": "header", "name": "P2P-Token"},
}


def describe_api(routes: Sequence[ApiRoute[Any]]) -> _Json:
    """Return the OpenAPI document for these routes."""
    schemas, paths = _SchemaCollector(), dict[str, _Json]()
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _describe_operation(route, schemas)
    return {
        "openapi": "3.1.0",
        "info": {"title": "twisted_p2p HTTP API", "version": installed_version(), "description": _INTRODUCTION},
        "servers": _SERVERS,
        # The empty alternative is for the control socket, and for a loopback port without a token.
        "security": [*({name: []} for name in _SECURITY_SCHEMES), {}],
        "paths": paths,
        "components": {"schemas": schemas.components, "securitySchemes": _SECURITY_SCHEMES},
    }


def _describe_operation(route: ApiRoute[Any], schemas: _SchemaCollector) -> _Json:
    in_path = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
        for name in route.placeholders
    ]
    in_query = [
        {
            "name": each.name,
            "in": "query",
            "description": each.description,
            "required": each.is_required,
            "schema": schemas.add(each.kind),
        }
        for each in (*route.query, *_parameters_beside_bytes(route))
    ]
    operation = {
        "operationId": route.name,
        "summary": route.summary,
        "tags": ["owner" if route.is_owner_only else "client"],
        "parameters": in_path + in_query,
        "responses": _describe_responses(route, schemas),
    }
    if route.description:
        operation["description"] = route.description
    if route.body is None:
        return operation
    content = {JSON: {"schema": schemas.add(route.body)}} | ({OCTET_STREAM: {}} if route.takes_bytes else {})
    return operation | {"requestBody": {"required": not route.is_body_optional, "content": content}}


def _parameters_beside_bytes(route: ApiRoute[Any]) -> Iterator[Parameter]:
    if route.takes_bytes:
        for field in fields_beside_bytes(route.body):
            kind = str if field.name == "after" else field.type  # A query has an object only as JSON text.
            yield Parameter(field.name, kind, f"Only with a body of type {OCTET_STREAM}: as the JSON field.")


def _describe_responses(route: ApiRoute[Any], schemas: _SchemaCollector) -> _Json:
    content: _Json = {}
    if isinstance(route.response, str):
        content[route.response] = {"schema": {"type": "string"}}
    elif route.response is not None:
        content[JSON] = {"schema": schemas.add(route.response)}
    if route.events is not None:
        content[EVENT_STREAM] = {"x-event-data": schemas.add(route.events)}
    responses = {"200": {"description": "Success.", "content": content}}
    for status, meaning in sorted({**_COMMON_ERRORS, **route.errors}.items()):
        schema = schemas.add(ErrorResponse)
        if route.response is Readiness and status == 503:
            schema = {"anyOf": [schemas.add(Readiness), schema]}
        responses[str(status)] = {"description": meaning, "content": {JSON: {"schema": schema}}}
    return responses


class _SchemaCollector:
    """Converts types to JSON Schema, and collects the named schemas to which they refer."""

    def __init__(self) -> None:
        self.components: dict[str, _Json] = {}

    def add(self, kind: Any) -> _Json:
        """Return the schema of a type."""
        (schema,), named = msgspec.json.schema_components([kind], ref_template="#/components/schemas/{name}")
        if not named.keys() <= self.components.keys():
            for struct in _find_structs(msgspec.inspect.type_info(kind)):
                self.components[struct.__name__] = _document(named[struct.__name__], struct)
        return schema


def _find_structs(info: msgspec.inspect.Type) -> Iterator[type]:
    """Yield the struct classes that a type uses."""
    if isinstance(info, msgspec.inspect.StructType):
        yield info.cls
        for field in info.fields:
            yield from _find_structs(field.type)
    elif isinstance(info, msgspec.inspect.UnionType):
        for each in info.types:
            yield from _find_structs(each)
    elif isinstance(info, msgspec.inspect.CollectionType):
        yield from _find_structs(info.item_type)


def _document(schema: _Json, struct: type) -> _Json:
    """Move the `Attributes` sections of a struct's docstrings to the fields of its schema."""
    for base in reversed(struct.__mro__):
        summary, _, section = inspect.cleandoc(base.__doc__ or "").partition("\n\nAttributes:\n")
        schema["description"] = " ".join(summary.split())
        for name, text in re.findall(r"^ {4}(\w+): (.*(?:\n {8}.*)*)", section, re.MULTILINE):
            schema["properties"][name]["description"] = " ".join(text.split())
    # Constraints between fields, which the handler checks itself in order to give a better error.
    schema |= getattr(struct, "extra_json_schema", {})
    if issubclass(struct, ResponseBody):
        # A generated client must accept the fields of later releases.
        schema.pop("additionalProperties", None)
        for field in schema["properties"].values():
            field.pop("default", None)
    return schema
