"""Generates the routes and schemas of the HTTP reference from the OpenAPI description."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.pages.api import pages_by_anchor
from tests.pages.markdown import anchor_of, link_to, table
from twisted_p2p.web.api_base import EVENT_STREAM, JSON, OCTET_STREAM
from twisted_p2p.web.openapi import describe_api
from twisted_p2p.web.routing_table import ROUTES

Json = dict[str, Any]
Field = tuple[str, str, str]
"""The name, type and meaning of a field."""

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "http-api.md"
MARKER = "<!-- `python -m tests.pages` generates the rest of this page from the OpenAPI description. -->\n"
PYTHON_NAME = re.compile(r"`(Network\.\w+|FolderResult)`")
SUBJECTS = {
    "Messages": ("messages", "events", "receipts"),
    "RPC and workers": ("questions", "services", "workers", "answers"),
    "Dictionaries": ("dictionaries", "replicas"),
    "Files and folders": ("files", "fetches", "folders", "folder-fetches", "upload-rate", "transfers"),
    "Tunnels": ("tunnels", "tunnel-forwards", "tunnel-connections"),
    "Peers and groups": ("peers", "map", "groups", "leave"),
    "Access control": ("members", "invitations", "bans", "reload"),
    "Monitoring": ("status", "doctor", "figures", "metrics", "healthz", "readyz"),
    "OpenAPI": ("openapi.json",),
}
"""The routes of each subject, by the first part of their path after /api."""
BOUNDS = {
    "minimum": "at least {:,}",
    "exclusiveMinimum": "above {:,}",
    "maximum": "at most {:,}",
    "maxItems": "up to {:,} items",
    "maxLength": "up to {:,} characters",
}


def http_api_page() -> str:
    """Return the page as Markdown. The text before `MARKER` is edited in the page itself."""
    prose = PAGE.read_text(encoding="utf-8").partition(MARKER)[0]
    return f"{prose}{MARKER}\n" + with_python_links(Reference(describe_api(ROUTES), "http-schemas.md").routes())


def http_schemas_page() -> str:
    """Return the page of the shared schemas as Markdown."""
    return with_python_links(Reference(describe_api(ROUTES)).shared_schemas())


def with_python_links(parts: Iterator[str]) -> str:
    """Join the parts of a page, and link the names of the Python API."""
    return PYTHON_NAME.sub(lambda name: link_to(name[1], page=pages_by_anchor()[anchor_of(name[1])]), "\n".join(parts))


class Reference:
    """Formats an OpenAPI document. A schema appears under its route, unless it is nested or has several uses."""

    def __init__(self, document: Json, schemas_page: str = "") -> None:
        self.schemas_page = schemas_page
        self.schemas: dict[str, Json] = document["components"]["schemas"]
        self.operations: dict[str, Json] = {
            f"{method.upper()} {path}": operation
            for path, methods in document["paths"].items()
            for method, operation in methods.items()
        }
        uses = Counter(references(document["paths"]))
        self.shared = {name for name, count in uses.items() if count > 1} | {*references(self.schemas)}
        # A route may give a common status a meaning of its own, so the most frequent meaning is the common one.
        errors = Counter(error for operation in self.operations.values() for error in errors_of(operation))
        self.common_errors = sorted(error for error, count in errors.items() if count > len(self.operations) / 2)
        self.first_with_errors: dict[tuple[tuple[str, str], ...], str] = {}

    def routes(self) -> Iterator[str]:
        yield "## Routes\n"
        routes = {subject: [name for name in self.operations if subject_of(name) == subject] for subject in SUBJECTS}
        yield "".join(f"- **{subject}:** {self.links_to(names)}\n" for subject, names in routes.items())
        yield "Besides its own errors, any route can fail with these:\n"
        yield table(("status", "meaning"), self.common_errors)
        for names in routes.values():
            for name in names:
                yield from self.route(name, self.operations[name])

    def shared_schemas(self) -> Iterator[str]:
        yield "# HTTP schemas\n"
        yield "These objects of the [HTTP API](http-api.md) are nested in other responses, or have several uses.\n"
        for name in sorted(self.shared):
            yield f"## `{name}`\n"
            yield with_fields(self.schemas[name]["description"], self.response_fields(self.schemas[name]))

    def links_to(self, routes: list[str]) -> str:
        client, owner = (
            ", ".join(link_to(name) for name in routes if tag in self.operations[name]["tags"])
            for tag in ("client", "owner")
        )
        return "; ".join(filter(None, (client, owner and f"only on the control socket: {owner}")))

    def route(self, name: str, operation: Json) -> Iterator[str]:
        yield f"### `{name}`\n"
        owner = "Only on the control socket." if "owner" in operation["tags"] else ""
        yield " ".join(filter(None, (operation["summary"], operation.get("description"), owner))) + "\n"
        bodies = operation.get("requestBody", {}).get("content", {})
        # Beside a raw body, the query only repeats the fields of the JSON body.
        query = [each for each in operation["parameters"] if each["in"] == "query" and OCTET_STREAM not in bodies]
        if query:
            rows = [
                (f"`{each['name']}`", self.type_of(each["schema"], each["required"]), each["description"])
                for each in query
            ]
            yield table(("query parameter", "type", "meaning"), rows)
        if bodies:
            yield from self.body(bodies)
        for media_type, content in operation["responses"]["200"]["content"].items():
            if media_type == EVENT_STREAM:
                yield from self.response("**Server-sent events:**", content["x-event-data"])
            elif media_type == JSON:
                yield from self.response("**Response:**", content["schema"], operation["summary"])
            else:
                yield f"**Response:** `{media_type}`.\n"
        if errors := [error for error in errors_of(operation) if error not in self.common_errors]:
            first = self.first_with_errors.setdefault(tuple(errors), name)
            if first != name and len(errors) > 2:
                yield f"**Errors:** as for {link_to(first)}.\n"
            else:
                yield "**Errors:**\n\n" + "".join(f"- {status}: {meaning}\n" for status, meaning in errors)

    def body(self, content: Json) -> Iterator[str]:
        schema = content[JSON]["schema"]
        if "$ref" not in schema:
            yield f"**Body:** {self.type_of(schema)} JSON value.\n"
            return
        schema = self.schemas[name_of(schema)]
        remarks = re.sub(r"^The body of `.*?`\.", "", schema["description"])
        rows = [
            (f"`{name}`", self.type_of(field, name in schema["required"]), field.get("description", ""))
            for name, field in schema["properties"].items()
        ]
        yield with_fields(f"**Body:**{' JSON or [bytes](#bytes).' if OCTET_STREAM in content else ''}{remarks}", rows)

    def response(self, label: str, schema: Json, summary: str = "") -> Iterator[str]:
        is_list = schema.get("type") == "array"
        name = name_of(schema["items"] if is_list else schema)
        if not name or name in self.shared:
            kind = link_to(name, page=self.schemas_page) if name else "a JSON object"
            yield f"{label} {'a list of ' if is_list else ''}{kind}.\n"
            return
        description = self.schemas[name]["description"]
        description = f"{'a list. Each item is ' if is_list else ''}{description[0].lower()}{description[1:]}"
        description = "" if description in summary else re.sub(r"^the result of .*?\. ?", "", description)
        yield with_fields(f"{label} {description}".rstrip(), self.response_fields(self.schemas[name]))

    def response_fields(self, schema: Json) -> list[Field]:
        return [
            (
                f"`{name}`",
                self.type_of(field) + ("" if name in schema["required"] else ", optional"),
                field.get("description", ""),
            )
            for name, field in schema["properties"].items()
        ]

    def type_of(self, schema: Json, is_required: bool = False) -> str:
        """Describe a type, with its bounds and its default."""
        words = [
            self.bare_type_of(schema),
            *(text.format(schema[key]) for key, text in BOUNDS.items() if key in schema),
        ]
        if is_required:
            words.append("required")
        elif schema.get("default") is True:
            words.append("default true")
        elif schema.get("default"):
            words.append(f"default {schema['default']:g}")
        return re.sub(r"at least (\S+), at most", r"\1 to", ", ".join(words))

    def bare_type_of(self, schema: Json) -> str:
        if name := name_of(schema):
            return link_to(name, page=self.schemas_page)
        if "enum" in schema:
            return " or ".join(f"`{json.dumps(value)}`" for value in schema["enum"])
        if "anyOf" in schema:
            return " or ".join(sorted(map(self.bare_type_of, schema["anyOf"]), key="null".__eq__))
        kind = schema.get("type", "any")
        if kind == "array" and "items" in schema:
            item = self.bare_type_of(schema["items"])
            return f"list of ({item})" if " or " in item else f"list of {item}"
        return kind if isinstance(kind, str) else " or ".join(kind)


def subject_of(route: str) -> str:
    resource = route.split()[1].removeprefix("/api").split("/")[1]
    subjects = [subject for subject, resources in SUBJECTS.items() if resource in resources]
    assert subjects, f"Add {resource!r} to SUBJECTS in tests/pages/http_api.py"
    return subjects[0]


def with_fields(introduction: str, fields: list[Field]) -> str:
    """Format a paragraph and its fields. Fields with the same type and meaning share a row."""
    if len(fields) > 3 and all(kind.endswith(", optional") for _, kind, _ in fields):
        introduction += " All fields are optional."
        fields = [(name, kind.removesuffix(", optional"), meaning) for name, kind, meaning in fields]
    names: dict[tuple[str, str], list[str]] = {}
    for name, kind, meaning in fields:
        names.setdefault((kind, meaning), []).append(name)
    rows = [(", ".join(group), kind, meaning) for (kind, meaning), group in names.items()]
    if len(rows) == 1 and not rows[0][2]:
        return f"{introduction} {'Field' if len(fields) == 1 else 'Fields'} {rows[0][0]} ({rows[0][1]}).\n"
    return f"{introduction}\n\n" + table(("field", "type", "meaning"), rows)


def name_of(schema: Json) -> str:
    """Return the name of the schema to which this one refers, or ""."""
    return str(schema.get("$ref", "")).rpartition("/")[2]


def references(part: Json) -> list[str]:
    """Return the schema name of each reference in a part of the document."""
    return re.findall(r'"#/components/schemas/(\w+)"', json.dumps(part))


def errors_of(operation: Json) -> list[tuple[str, str]]:
    return [(status, each["description"]) for status, each in operation["responses"].items() if status != "200"]
