"""The routing table of the HTTP API, which docs/reference/http-api.md documents for users."""

from __future__ import annotations

from functools import partial
from typing import Any

from twisted.web.resource import Resource
from twisted.web.server import Request

from twisted_p2p.web import metrics
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.apibase import ApiEndpoint, ApiParentResource, read_body
from twisted_p2p.web.dictionaryroutes import dictionary_routes
from twisted_p2p.web.eventstream import serve_events
from twisted_p2p.web.fileroutes import file_routes
from twisted_p2p.web.folderroutes import check_folders, folder_routes
from twisted_p2p.web.memberroutes import member_routes
from twisted_p2p.web.messageroutes import MessagesRequestBody, PendingBytes, QuestionRequestBody, ask, send_messages
from twisted_p2p.web.monitor.doctor import run_checks
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.receiptstream import follow_receipt
from twisted_p2p.web.requestvalidation import check_request


def make_api(overview: NodeOverview, owner: AdminHandlers | None = None) -> Resource:
    """Build the `/api` resource.

    It does no authentication; that is left to the control socket's file permissions or the web page's guard.

    Args:
        owner: Adds the routes reserved for the peer's owner: reload, leave, bans, invitations, expulsion and files.
    """
    api, pending = ApiParentResource(), PendingBytes()
    endpoints = {
        "status": ApiEndpoint({"GET": lambda request: overview.status()}),
        "peers": ApiEndpoint({"GET": lambda request: overview.peers()}),
        "map": ApiEndpoint({"GET": lambda request: overview.map.to_json()}),
        "figures": ApiEndpoint({"GET": lambda request: overview.figures.to_json()}),
        "receipts": ApiEndpoint({"GET": lambda request: follow_receipt(overview, request)}),
        "events": ApiEndpoint({"GET": lambda request: serve_events(overview, request)}),
        "messages": ApiEndpoint(
            {"POST": lambda request: send_messages(overview, read_body(request, MessagesRequestBody), pending)}
        ),
        "questions": ApiEndpoint({"POST": lambda request: ask(overview, read_body(request, QuestionRequestBody))}),
        "doctor": ApiEndpoint({"GET": lambda request: _diagnose(overview, is_owner=owner is not None)}),
        **dictionary_routes(overview.node),
        **member_routes(overview.node, is_owner=owner is not None),
        **({} if owner is None else {**owner.routes(), **file_routes(overview.node), **folder_routes(overview.node)}),
    }
    for name, answer in endpoints.items():
        answer.check = partial(check_request, name)
        api.putChild(name.encode(), answer)
    return api


def make_root(overview: NodeOverview, owner: AdminHandlers | None = None) -> Resource:
    """Build the root resource, with the API, the metrics and the health probes."""
    root = ApiParentResource()
    root.putChild(b"api", make_api(overview, owner))
    root.putChild(b"metrics", ApiEndpoint({"GET": lambda request: metrics.serve_metrics(overview.findings, request)}))
    root.putChild(b"healthz", ApiEndpoint({"GET": lambda request: {"well": True}}))
    root.putChild(b"readyz", ApiEndpoint({"GET": lambda request: _readiness(overview, request)}))
    return root


def _diagnose(overview: NodeOverview, is_owner: bool) -> list[dict[str, Any]]:
    """Run the health checks. Only the owner may see local paths, and so the checks of folders."""
    return run_checks(overview.findings) + (check_folders(overview.node) if is_owner else [])


def _readiness(overview: NodeOverview, request: Request) -> dict[str, Any]:
    """Respond with 200 if the peer has joined and has caught up at least once since it started, or else with 503."""
    is_ready = overview.findings.is_ready
    if not is_ready:
        request.setResponseCode(503)
    return {"ready": is_ready}
