"""Streams delivery receipts to HTTP clients as server-sent events."""

from typing import Any

from twisted.web.server import NOT_DONE_YET, Request

from twisted_p2p.core.actions import Receipt
from twisted_p2p.nodes.files.result_types import parse_receipt_id
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.signatures import is_peer_id
from twisted_p2p.web.api_base import BadRequest, query_parameter, query_values
from twisted_p2p.web.monitor.overview import JsonObject, NodeOverview
from twisted_p2p.web.task_progress import TaskEventStream

RECEIPT_TIMEOUT = 30.0
"""Seconds to wait for a message's receipts. A peer that has not responded by then is assumed to be offline.

Receipts for a file have no timeout, because a large download may take hours.
"""
PEER_PREFIX_LENGTH = 12
"""The length of the peer id prefixes in the events."""
MAX_LATE_PEERS = 50
"""The maximum number of peers in `also`. Their ids fit into the request line of a proxy."""


def follow_receipt(overview: NodeOverview, request: Request) -> Any:
    """Handle `GET /api/receipts?id=ID` for a message or a shared file. Raises TypeError, ValueError, NotRunning.

    Each event gives the number of peers that have it (`has`), the total (`of`), and the number that may still receive
    it (`waiting`). `new` lists the id prefixes of peers not reported before. The stream ends when no receipt is
    outstanding, or after `RECEIPT_TIMEOUT`.
    """
    node, sent = overview.node, query_parameter(request, "id") or ""
    reports = TaskEventStream(node.shell.clock, request)
    reported: set[str] = set()

    def event(receipt: Receipt) -> JsonObject:
        new = [peer for peer in receipt.has if peer not in reported]
        reported.update(new)
        waiting = len(receipt.waiting)
        missing = waiting + len(receipt.gone) + len(receipt.silent) + len(receipt.lost)
        has = len(receipt.has) + receipt.others
        return {"has": has, "of": has + missing, "waiting": waiting, "new": [peer[:PEER_PREFIX_LENGTH] for peer in new]}

    def progress(receipt: Receipt) -> None:
        reports.send(event(receipt))

    if also := query_values(request, "also"):
        if len(also) > MAX_LATE_PEERS or not all(map(is_peer_id, also)):
            raise BadRequest(f"The query parameter also takes a whole peer id, at most {MAX_LATE_PEERS} times.")
        parts, message = internals_of(node), parse_receipt_id(sent)
        parts.check_running()
        pending_receipt = parts.expulsion.run(lambda: parts.inquiries.who_has(message, RECEIPT_TIMEOUT, progress, also))
    else:
        pending_receipt = node.who_has(sent, None if node.offers(sent) else RECEIPT_TIMEOUT, progress)
    reports.follow(pending_receipt, event)
    return NOT_DONE_YET
