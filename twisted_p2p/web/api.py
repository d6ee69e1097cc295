"""The routing table of the HTTP API, which docs/reference/http-api.md documents for users."""

from __future__ import annotations

from functools import partial
from typing import Any

from twisted.web.resource import Resource
from twisted.web.server import Request

from twisted_p2p.web import metrics
from twisted_p2p.web.answers import Answers, Place, read_body
from twisted_p2p.web.dictionaries import dictionary_routes
from twisted_p2p.web.files import file_routes
from twisted_p2p.web.messages import Asked, PendingBytes, Said, ask, say
from twisted_p2p.web.monitor.doctor import examine
from twisted_p2p.web.monitor.overview import Overview
from twisted_p2p.web.owner import Owner
from twisted_p2p.web.parameters import check_request
from twisted_p2p.web.receipts import follow_receipt
from twisted_p2p.web.stream import stream


def make_api(overview: Overview, owner: Owner | None = None) -> Resource:
    """Build the `/api` resource.

    It does no authentication; that is left to the control socket's file permissions or the web page's guard.

    Args:
        owner: Adds the routes reserved for the peer's owner: reload, leave, bans, invitations and files.
    """
    api, pending = Place(), PendingBytes()
    answers = {
        "status": Answers({"GET": lambda request: overview.status()}),
        "peers": Answers({"GET": lambda request: overview.peers()}),
        "map": Answers({"GET": lambda request: overview.map.show()}),
        "figures": Answers({"GET": lambda request: overview.figures.facts()}),
        "receipts": Answers({"GET": lambda request: follow_receipt(overview, request)}),
        "events": Answers({"GET": lambda request: stream(overview, request)}),
        "messages": Answers({"POST": lambda request: say(overview, read_body(request, Said), pending)}),
        "questions": Answers({"POST": lambda request: ask(overview, read_body(request, Asked))}),
        "doctor": Answers({"GET": lambda request: examine(overview.findings)}),
        **dictionary_routes(overview.node),
        **({} if owner is None else {**owner.routes(), **file_routes(overview.node)}),
    }
    for name, answer in answers.items():
        answer.check = partial(check_request, name)
        api.putChild(name.encode(), answer)
    return api


def make_root(overview: Overview, owner: Owner | None = None) -> Resource:
    """Build the root resource, with the API, the metrics and the health probes."""
    root = Place()
    root.putChild(b"api", make_api(overview, owner))
    root.putChild(b"metrics", Answers({"GET": lambda request: metrics.answer(overview.findings, request)}))
    root.putChild(b"healthz", Answers({"GET": lambda request: {"well": True}}))
    root.putChild(b"readyz", Answers({"GET": lambda request: _readiness(overview, request)}))
    return root


def _readiness(overview: Overview, request: Request) -> dict[str, Any]:
    """Respond with 200 if the peer has joined and has caught up at least once since it started, or else with 503."""
    is_ready = overview.findings.is_ready
    if not is_ready:
        request.setResponseCode(503)
    return {"ready": is_ready}
