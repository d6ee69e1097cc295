"""Piece links: dedicated connections on which a downloader requests file pieces and an uploader streams them."""

import contextlib
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.core.files.compression import LineGauge
from twisted_p2p.core.files.ledger import UploadLedger
from twisted_p2p.core.files.upload_queue import UploadQueue
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.errors import LogError, PeerAway
from twisted_p2p.net.files.download_link import DownloadLink
from twisted_p2p.net.files.file_traffic import METERED_PEERS_MAX, TrafficMeter, UploadLimit
from twisted_p2p.net.files.piece_protocol import (
    READY,
    CompressFunction,
    FindPartFunction,
    PieceLink,
)
from twisted_p2p.net.files.upload_link import (
    UploadLink,
)

OPEN_TIMEOUT = 10.0
"""Seconds to wait for a link to open."""


class PieceLinks:
    """Opens and accepts the piece links of one peer.

    Args:
        run: Runs a call into the core.
        rate: The total upload limit in bytes per second; 0 means unlimited.
    """

    def __init__(
        self, run: Callable[[Callable[[PeerCore, float], Any]], None], clock: IReactorTime, rate: int = 0
    ) -> None:
        self.limit, self.meter = UploadLimit(clock, rate), TrafficMeter(clock)
        self._find: FindPartFunction = lambda file, part: None
        self._compress: CompressFunction | None = None
        self._gauges: dict[str, LineGauge] = {}
        """By holder. They outlive the links, so that a fast line is not measured again for each file."""
        self.on_unclaimed: Callable[[DownloadLink], object] = DownloadLink.end
        """Receives each link that opens when no caller is waiting for it."""
        self._run, self._clock = run, clock
        self._waiting: dict[str, Deferred[DownloadLink]] = {}
        self._ledger = UploadLedger()
        self._links: list[PieceLink] = []
        self._queue = UploadQueue(lambda: len({link.peer for link in self._links if not link.has_ended}))

    def serve(self, find: FindPartFunction, compress: CompressFunction | None = None) -> None:
        """Set the function that looks up the requested parts. `compress` turns compression on, in both directions."""
        self._find, self._compress = find, compress

    def open(self, peer: str, is_dialled: bool = True) -> Deferred[DownloadLink]:
        """Open a link for downloading pieces from `peer`. The Deferred fails with PeerAway.

        Args:
            is_dialled: Whether this peer dials. If False, wait for `peer` to dial.
        """
        if peer in self._waiting:
            return fail(PeerAway())

        def forget(_: object) -> None:
            self._waiting.pop(peer, None)

        waiting = self._waiting[peer] = Deferred(forget)
        if is_dialled:
            try:
                self._run(lambda core, now: core.carry(peer, False, now))
            except LogError:
                # The log has failed, and this peer is suspended until it recovers.
                waiting.errback(PeerAway())
                forget(None)
                return waiting
        return waiting.addTimeout(OPEN_TIMEOUT, self._clock, lambda *_: Failure(PeerAway()))

    def dial_to_upload(self, peer: str) -> None:
        """Dial a peer that wants pieces but cannot dial this peer."""
        self._run(lambda core, now: core.carry(peer, True, now))

    def on_handover(self, action: HandOver, transport: Any) -> PieceLink | None:
        """Take over a connection as a piece link. A `transport` of None means that the link could not be opened."""
        if transport is None:
            waiting = None if action.give else self._waiting.pop(action.peer, None)
            if waiting is not None:
                waiting.errback(PeerAway())
            return None
        link = self._create_link(action, transport)
        self._links = [*(each for each in self._links if not each.has_ended), link]
        return link

    def _create_link(self, action: HandOver, transport: Any) -> PieceLink:
        if action.give:
            if action.is_ours:
                transport.write(READY + b"\n")

            def report_unused(is_unused: bool) -> None:
                # After a log failure the core has no links, so it needs no notification.
                with contextlib.suppress(LogError):
                    self._run(lambda core, now: core.set_unused(action.link, is_unused, now))

            return UploadLink(
                action.peer,
                transport,
                self._clock,
                self._find,
                self.limit,
                report_unused,
                self.meter,
                self._ledger,
                self._queue,
                self._compress,
            )
        gauge = None
        if self._compress is not None:
            gauge = self._gauges.get(action.peer) or LineGauge()
            put_bounded(self._gauges, action.peer, gauge, METERED_PEERS_MAX)
        link = DownloadLink(action.peer, transport, self._clock, not action.is_ours, self.meter, action.relay, gauge)
        self._clock.callLater(0, self._deliver_link, self._waiting.pop(action.peer, None), link)
        return link

    def _deliver_link(self, waiting: Deferred[DownloadLink] | None, link: DownloadLink) -> None:
        if waiting is None or waiting.called:
            self.on_unclaimed(link)
        else:
            waiting.callback(link)
