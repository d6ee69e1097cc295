"""The HTTP API: which address gives which answer. docs/reference/http-api.md describes it for users."""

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
    """The resource `/api`.

    It does not check who asks. The permissions of the control socket do that, or the guard of the web page.

    Args:
        owner: adds the requests that only the owner of the peer may send: reload, leave, bans, and files on its disk.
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
    """The resource `/`, with everything that a peer answers by HTTP."""
    root = Place()
    root.putChild(b"api", make_api(overview, owner))
    root.putChild(b"metrics", Answers({"GET": lambda request: metrics.answer(overview.findings, request)}))
    root.putChild(b"healthz", Answers({"GET": lambda request: {"well": True}}))
    root.putChild(b"readyz", Answers({"GET": lambda request: _readiness(overview, request)}))
    return root


def _readiness(overview: Overview, request: Request) -> dict[str, Any]:
    """Answer 200 if the peer is in its network, and has had all messages at least once since its start; else 503."""
    is_ready = overview.findings.is_ready
    if not is_ready:
        request.setResponseCode(503)
    return {"ready": is_ready}
