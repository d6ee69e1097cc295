"""Describes the package's public surface (API, events, commands and routes) as data, and finds incompatible changes.

When it is run as a script with a release on the path, it prints the surface of that release, with its adapters. That
needs the dev extra.
"""

import contextlib
import dis
import enum
import importlib
import inspect
import io
import json
import re
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, TypeVar

MODULES = ("twisted_p2p", "twisted_p2p.testing", "twisted_p2p.core.config")
ADAPTERS = ("twisted_p2p.contrib.channels", "twisted_p2p.contrib.socketio")
PLAIN = (type(None), bool, int, float, str, bytes)
_JSON_TYPES = {type(None): "null", bool: "boolean", int: "integer", str: "string"}

LIBRARY_CONSTRUCTED = (
    "MessageReader",
    "Dictionary",
    "AsyncDictionary",
    "NodeDictionary",
    "Subscription",
    "CloseSignal",
)
"""Classes that only the library instantiates, so that their constructors are not public."""

Surface = dict[str, Any]
REQUIRED = "required"


def describe() -> Surface:
    """Describe the public names with their parameters, the fields of events, the command line and the HTTP routes."""
    types = _field_types()
    return {
        "names": describe_names(MODULES),
        "events": _events(),
        "options": _options(),
        "commands": _commands() | _simulator_commands(),
        "routes": _routes(),
        "schemas": {name: sorted(fields) for name, fields in types.items()},
        "types": types | _response_types(),
    }


def describe_names(modules: Iterable[str]) -> Surface:
    """Describe each public name of these modules."""
    names: Surface = {}
    for name in modules:
        module = importlib.import_module(name)
        for public in getattr(module, "__all__", None) or _own(module):
            names[f"{name}.{public}"] = _describe(getattr(module, public))
    return names


def _own(module: Any) -> list[str]:
    """Return the public names that a module defines itself."""
    found = [
        name for name, thing in vars(module).items() if not name.startswith("_") and not isinstance(thing, TypeVar)
    ]
    return [name for name in found if getattr(getattr(module, name), "__module__", "") == module.__name__]


def _describe(thing: Any) -> Surface:
    if not isinstance(thing, type):
        return {"parameters": _parameters(thing)} if callable(thing) else {}
    if issubclass(thing, enum.Enum):
        return {"values": {member.name: member.value for member in thing}}
    members = {name: member for name, member in inspect.getmembers(thing) if not name.startswith("_")}
    ours = {name: member for name, member in members.items() if _is_ours(thing, name)}
    return {
        # Bases are part of the surface, because callers catch errors by their base classes.
        "bases": [base.__name__ for base in thing.__mro__[1:-1] if not base.__name__.startswith("_")],
        "parameters": _parameters(thing) if thing.__name__ not in LIBRARY_CONSTRUCTED else [],
        "methods": {name: _parameters(member) for name, member in ours.items() if callable(member)},
        "attributes": sorted({name for name, member in ours.items() if not callable(member)} | _set_by(thing)),
    }


def _set_by(thing: type) -> set[str]:
    """Return the public attributes that a class's constructor assigns on `self`."""
    code = vars(thing).get("__init__")
    steps = [*dis.get_instructions(code)] if inspect.isfunction(code) else []
    # One instruction may load two variables.
    loaded = [step.argval[-1] if isinstance(step.argval, tuple) else step.argval for step in steps]
    stored = {step.argval for step, last in zip(steps[1:], loaded, strict=False) if _is_stored(step, last)}
    return {name for name in stored if not name.startswith("_")}


def _is_stored(step: dis.Instruction, loaded_before: object) -> bool:
    return step.opname == "STORE_ATTR" and loaded_before == "self"


def _is_ours(thing: type, name: str) -> bool:
    """Return whether a member is defined in this package, and not inherited from Twisted or Python."""
    owner = next(base for base in thing.__mro__ if name in vars(base))
    return owner.__module__.startswith("twisted_p2p")


def _parameters(function: Any) -> list[list[str]]:
    """Return each parameter's name, kind and default. `Config` defaults may be tuned, so only their presence counts."""
    is_settings = getattr(function, "__name__", "") == "Config"
    if isinstance(function, type) and issubclass(function, Exception) and "__init__" not in vars(function):
        return []
    found = []
    for parameter in inspect.signature(function).parameters.values():
        default = parameter.default
        if parameter.name == "self":
            continue
        if default is parameter.empty:
            text = REQUIRED
        else:
            is_plain = isinstance(default, PLAIN) or default == ()
            text = repr(default) if is_plain and not is_settings else "some"
        found.append([parameter.name, parameter.kind.name, text])
    return found


def _events() -> dict[str, list[str]]:
    """Return the fields of each event."""
    from twisted_p2p.core.actions import Changed, Fork, Gap, Kind
    from twisted_p2p.nodes.codec.messages import Message
    from twisted_p2p.nodes.direct_messaging import Direct
    from twisted_p2p.nodes.event_json import events_of
    from twisted_p2p.nodes.listener_queue import CursorCheckpoint

    message = Message(b"bytes", 1.0, "1" * 64, 1, 1, "2" * 64, cursor=1, replayed=True, topic="topic", late=True)
    items: list[Any] = [Changed(kind, "1" * 64) for kind in Kind if kind is not Kind.RETRY]
    items += [[message], CursorCheckpoint(1), Gap("1" * 64, 1, 1, 1, 1), Fork("1" * 64, 1, 1, b"", b"")]
    items.append(Direct(b"bytes", "1" * 64, "topic", 1.0))
    return {event["event"]: sorted(event) for item in items for event in events_of(1.0, item)}


def _options() -> list[str]:
    """Return the options in getopt notation. Short options start with "-", and long ones with a value end with "="."""
    from twisted_p2p.run.options.options import Options

    options = Options()
    short = options.shortOpt.replace(":", "=")
    return sorted([*options.longOpt, *(f"-{letter}" for letter in short if letter != "=")])


def _commands() -> dict[str, list[str]]:
    """Return the options of each subcommand. Those of `run` and `archive` come from `_options`."""
    from twisted_p2p.cli.entrypoint import COMMANDS, make_parser

    parser = make_parser()
    return {f"p2p {command}": sorted(parser._parser_of(command)._option_string_actions) for command in COMMANDS}


def _simulator_commands() -> dict[str, list[str]]:
    """Return the options of each subcommand of the simulator, from its usage lines."""
    from twisted_p2p.sim.__main__ import main

    def usage(*words: str) -> str:
        with contextlib.redirect_stdout(io.StringIO()) as output, contextlib.suppress(SystemExit):
            main([*words, "--help"])
        return re.sub(r"\x1b\[[\d;]*m", "", output.getvalue()).partition("\n\n")[0]

    commands = re.findall(r"\w+", usage().partition("{")[2])
    return {f"sim {command}": sorted(re.findall(r"--[\w-]+", usage(command))) for command in commands}


def _routes() -> dict[str, list[str]]:
    """Return the query parameters of each HTTP route."""
    from twisted_p2p.web.routing_table import ROUTES

    return {f"{route.method} {route.path}": sorted(each.name for each in route.query) for route in ROUTES}


@cache
def _openapi() -> dict[str, Any]:
    from twisted_p2p.web.openapi import describe_api
    from twisted_p2p.web.routing_table import ROUTES

    return describe_api(ROUTES)


def _field_types() -> dict[str, dict[str, str]]:
    """Return the type of each field of each object in the bodies of HTTP requests and responses."""
    return {
        name: {field: _type_of(each) for field, each in schema.get("properties", {}).items()}
        for name, schema in _openapi()["components"]["schemas"].items()
    }


def _response_types() -> dict[str, dict[str, str]]:
    """Return the type of each route's successful response, by media type."""
    return {
        f"{method.upper()} {path}": {
            media: _type_of(content.get("schema", {}))
            for media, content in operation["responses"].get("200", {}).get("content", {}).items()
        }
        for path, operations in _openapi()["paths"].items()
        for method, operation in operations.items()
    }


def _type_of(schema: dict[str, Any]) -> str:
    """Summarise a JSON schema, as in "array of (string) or null". Limits and the values of an enum are omitted."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        target = _openapi()["components"]["schemas"][name]
        return name if "properties" in target else _type_of(target)
    if choices := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(sorted({*map(_type_of, choices)}))
    if "enum" in schema:
        return " or ".join(sorted({_JSON_TYPES[type(value)] for value in schema["enum"]}))
    parts = schema.get("prefixItems") or [schema.get("items") or schema.get("additionalProperties")]
    inner = ", ".join(_type_of(part) for part in parts if isinstance(part, dict))
    kinds = schema.get("type", "any")
    return (kinds if isinstance(kinds, str) else " or ".join(sorted(kinds))) + (f" of ({inner})" if inner else "")


def text(surface: Surface) -> str:
    """Format a surface as JSON with one name per line, for readable diffs."""
    parts = []
    for part, found in surface.items():
        lines = (
            [f"  {json.dumps(name)}: {json.dumps(found[name])}" for name in sorted(found)]
            if isinstance(found, dict)
            else [f"  {json.dumps(name)}" for name in found]
        )
        ends = "{}" if isinstance(found, dict) else "[]"
        parts.append(f" {json.dumps(part)}: {ends[0]}\n" + ",\n".join(lines) + f"\n {ends[1]}")
    return "{\n" + ",\n".join(parts) + "\n}"


def missing(old: Surface, new: Surface) -> Iterator[str]:
    """Yield the incompatible changes from `old` to `new`. Additions are ignored."""
    yield from missing_names(old["names"], new["names"])
    for event, fields in old["events"].items():
        for field in sorted({*fields} - {*new["events"].get(event, ())}):
            yield f"the event {event} has no field {field}"
    for option in sorted({*old["options"]} - {*new["options"]}):
        yield f"the option {option} is gone"
    for part, verb in (("commands", "takes"), ("routes", "takes"), ("schemas", "has")):
        for name, accepted in old[part].items():
            if name not in new[part]:
                yield f"{name} is gone"
            else:
                yield from (f"{name} no longer {verb} {each}" for each in accepted if each not in new[part][name])
    for name, fields in old["types"].items():
        for field, was in fields.items():
            if (now := new["types"].get(name, {}).get(field, was)) != was:
                yield f"{name}.{field} is {now}, not {was}"


def missing_names(old: Surface, new: Surface) -> Iterator[str]:
    """Yield the incompatible changes between two results of `describe_names`."""
    for name, was in old.items():
        if name not in new:
            yield f"{name} is gone"
        else:
            yield from (f"{name}{text}" for text in _missing_of(was, new[name]))


def _missing_of(was: Surface, now: Surface) -> Iterator[str]:
    """Yield the incompatible changes of one name."""
    for kind in ("bases", "attributes"):
        for name in was.get(kind, ()):
            # Replacing an attribute with a method is incompatible too.
            if name not in now.get(kind, ()):
                yield f" has lost {name} of its {kind}"
    for name, value in was.get("values", {}).items():
        if now.get("values", {}).get(name) != value:
            yield f".{name} is no longer {value!r}"
    for name, parameters in was.get("methods", {}).items():
        if name not in now.get("methods", {}):
            yield f".{name} is gone"
        else:
            yield from (f".{name}{text}" for text in _missing_parameters(parameters, now["methods"][name]))
    if "parameters" in was:
        yield from _missing_parameters(was["parameters"], now.get("parameters", []))


def _missing_parameters(was: list[list[str]], now: list[list[str]]) -> Iterator[str]:
    """Yield the parameter changes that would break existing calls."""
    places = {name: (place, kind, default) for place, (name, kind, default) in enumerate(now)}
    for place, (name, kind, default) in enumerate(was):
        if name not in places:
            yield f" no longer takes {name}"
            continue
        its_place, its_kind, its_default = places[name]
        if its_kind != kind and (kind, its_kind) != ("KEYWORD_ONLY", "POSITIONAL_OR_KEYWORD"):
            yield f" takes {name} as {its_kind}, not as {kind}"
        if kind.startswith("POSITIONAL") and its_place != place:
            yield f" takes {name} in another place"
        # A default of None may stand for the old default, chosen at call time.
        if default != REQUIRED and its_default not in (default, "None"):
            yield f" has {its_default} for {name}, not {default}, where it is left out"
    for name, kind, default in now:
        if default == REQUIRED and not kind.startswith("VAR") and name not in {each[0] for each in was}:
            yield f" now needs {name}"


if __name__ == "__main__":
    print(text(describe() | {"adapters": describe_names(ADAPTERS)}))
