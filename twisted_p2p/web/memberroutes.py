"""The routes under `/api/members`. Any client may read the member list; only the peer's owner may change it."""

from __future__ import annotations

from twisted.web.server import Request

from twisted_p2p.nodes.membertypes import Member
from twisted_p2p.nodes.node import Node
from twisted_p2p.web.apibase import ApiEndpoint, BadRequest, RequestHandler
from twisted_p2p.web.monitor.overview import JsonObject


def member_routes(node: Node, is_owner: bool) -> dict[str, ApiEndpoint]:
    """Return the endpoints, by their path below `/api`."""
    methods: dict[str, RequestHandler] = {"GET": lambda _: [*map(_member_json, node.members())]}
    if is_owner:
        methods["DELETE"] = lambda request: _expel(node, _name_in_path(request))
    return {"members": ApiEndpoint(methods)}


def _member_json(member: Member) -> JsonObject:
    return {
        "name": member.name,
        "peer": member.peer,
        "kind": member.kind,
        "online": member.is_online,
        "enforces": member.enforces,
    }


def _name_in_path(request: Request) -> str:
    try:
        name = b"/".join(request.postpath or ()).decode()
    except UnicodeDecodeError:
        raise BadRequest("The name in the path is not valid UTF-8.") from None
    if not name:
        raise BadRequest("The path has no name: use DELETE /api/members/NAME.")
    return name


def _expel(node: Node, name: str) -> JsonObject:
    result = node.expel(name)
    return {
        "expelled": [*map(_member_json, result.peers)],
        "invitations": result.invitations,
        "not_enforcing": [*map(_member_json, result.not_enforcing)],
        "sent": result.is_sent,
    }
