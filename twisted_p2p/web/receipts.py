"""Streams delivery receipts to HTTP clients as server-sent events."""

from __future__ import annotations

from typing import Any

from twisted.web.server import NOT_DONE_YET, Request

from twisted_p2p.core.actions import Receipt
from twisted_p2p.web.answers import argument
from twisted_p2p.web.monitor.overview import Facts, Overview
from twisted_p2p.web.reports import Reports

PATIENCE = 30.0
"""Seconds to wait for a message's receipts. A peer that has not responded by then is assumed to be offline.

Receipts for a file have no timeout, because a large download may take hours.
"""
DIGITS = 12
"""The length of the peer id prefixes in the events."""


def follow_receipt(overview: Overview, request: Request) -> Any:
    """Handle `GET /api/receipts?id=ID` for a message or a shared file. Raises TypeError, ValueError, NotRunning.

    Each event gives the number of peers that have it (`has`), the total (`of`), and the number that may still receive
    it (`waiting`). `new` lists the id prefixes of peers not reported before. The stream ends when no receipt is
    outstanding, or after `RECEIPT_TIMEOUT`.
    """
    node, sent = overview.node, argument(request, "id") or ""
    reports = Reports(node.shell.clock, request)
    told: set[str] = set()

    def event(receipt: Receipt) -> Facts:
        new = [peer for peer in receipt.has if peer not in told]
        told.update(new)
        waiting = len(receipt.waiting)
        missing = waiting + len(receipt.gone) + len(receipt.silent) + len(receipt.lost)
        has = len(receipt.has) + receipt.others
        return {"has": has, "of": has + missing, "waiting": waiting, "new": [peer[:DIGITS] for peer in new]}

    patience = None if node.offers(sent) else PATIENCE
    asked = node.who_has(sent, patience, lambda receipt: reports.tell(event(receipt)))
    reports.follow(asked, event)
    return NOT_DONE_YET
