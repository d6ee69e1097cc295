"""Rejects query parameters and request bodies that a route of the API would ignore."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from difflib import get_close_matches
from urllib.parse import unquote_plus

from twisted.web.server import Request

from twisted_p2p.web.apibase import BadRequest

QUERY_PARAMETERS = {
    "events": ("after", "last", "history", "progress", "topic", "own", "most"),
    "receipts": ("id",),
    "files": ("absent", "known", "topic"),
    "dictionaries": ("watch", "deleted", "partial"),
}
"""The query parameters of GET requests, by route below `/api`. Other methods take none."""

_API_TERMS = frozenset(
    {"to", "peer", "nick", "cursor", "wait", "timeout", "value"}.union(*QUERY_PARAMETERS.values()) - {"id"}
)
"""Names that mean something elsewhere in the API, and so are not cache busters. "id" is too common to include."""
_WITH_BODY = ("messages", "questions", "files", "fetches", "folders", "folder-fetches", "invitations", "dictionaries")
"""Routes whose POST or PUT requests have a body."""
_NAME_MAX = 32
"""Parameter names are truncated to this length for comparison and display."""


def check_request(route: str, request: Request) -> None:
    """Check that a route uses all input of a request. Raises BadRequest.

    A GET request may have unrelated parameters, because clients add them to bypass caches.
    """
    method = request.method.decode("ascii", "replace")
    endpoint = f"{method} /api/{route}"
    takes_body = method in ("POST", "PUT") and route in _WITH_BODY
    for name, has_value in _parameters(request):
        if method != "GET":
            advice = "put the field into the JSON body" if takes_body else "remove it"
            raise BadRequest(f"{endpoint} takes no query parameters, but got {name!r}: {advice}.")
        _check_parameter(endpoint, name, has_value, QUERY_PARAMETERS.get(route, ()))
    if not takes_body and request.content is not None:
        body = request.content.read()
        if b"".join(body.split()) not in (b"", b"{}", b"null"):
            raise BadRequest(f"{endpoint} takes no request body: remove it.")


def _parameters(request: Request) -> Iterator[tuple[str, bool]]:
    """Yield the name of each query parameter, and whether "=" follows it.

    `request.args` cannot be used: it omits names without "=", and includes the fields of a form body.
    """
    query = request.uri.partition(b"?")[2].decode("ascii", "replace")
    for item in filter(None, re.split("[&;]", query)):
        name, equals, _ = item.partition("=")
        yield unquote_plus(name)[:_NAME_MAX], bool(equals)


def _check_parameter(endpoint: str, name: str, has_value: bool, accepted: Collection[str]) -> None:
    if name in accepted:
        if not has_value:
            raise BadRequest(f"The query parameter {name} has no value: write {name}=VALUE.")
        return
    similar = get_close_matches(name.lower(), accepted, 1, cutoff=0.75)
    if similar or name in _API_TERMS:
        advice = f"Did you mean {similar[0]}?" if similar else f"It takes {', '.join(accepted) or 'none'}."
        raise BadRequest(f"{endpoint} has no query parameter {name!r}. {advice}")
