"""One run of a process's peer. This is the only module of the adapters that uses the internals of `Network`.

The adapters serve any number of threads and event loops. They call the `Node` in its reactor thread, because a further
thread that blocks on `Network` would double the thread switches for each message.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from itertools import groupby
from operator import itemgetter
from typing import Any, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from twisted_p2p import Gap, History, JoinError, Message, Network, NotRunning
from twisted_p2p.contrib.anchoring import anchor_join, choose_anchors
from twisted_p2p.contrib.peer_options import PeerOptions
from twisted_p2p.core.queries import neighbour_ids
from twisted_p2p.net.service import PeerService
from twisted_p2p.net.stdlib_logging import always_use_standard_log
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.nodes.outbox import MAX_BYTES_PER_TURN
from twisted_p2p.threaded.network import thread_of

CONFIRM_TIMEOUT = 30.0
"""Seconds to wait for a confirmation. By then, a silent process has normally been declared failed."""
_SEED_TIMEOUT = 10.0
"""Seconds for which a process that is not among its own seeds waits for one of them."""
_LIVENESS_INTERVAL = 0.25
MAX_INLINE_MESSAGES = 8
"""Longer bursts go to the callback thread, because a large group could keep the reactor from its pings for seconds."""
_BARRIER, _CONFIRMATION = "workers.barrier", "workers.confirmation"


class SiteNode:
    """A running peer. Creating it blocks until it has joined, and raises the errors of `Network.start`.

    Args:
        notify: Called with the topic and the payload of each message from another process.
    """

    def __init__(
        self, options: PeerOptions, notify: Callable[[str, bytes], object], on_gap: Callable[[Gap], object]
    ) -> None:
        always_use_standard_log()
        self._notify = notify
        self._barriers: dict[bytes, Callable[[str], object]] = {}
        self._queued_cursor = self._handled_cursor = 0
        """The last message that was left to the callback thread, and the last that it has handled."""
        network = self.network = Network(
            options.interface,
            port=options.port,
            advertise=options.advertise,
            network=options.network,
            network_key=options.key,
            network_key_file=options.key_file,
            genesis=bool(options.seeds),
            join=options.seeds,
            config=options.config,
            history=History(age=0, count=0),
        )
        network.on_gap(on_gap)
        network.start()
        run = thread_of(network)
        self._thread, self.node = run.thread, run.node
        self._has_join_ended = False
        # With `advertise`, the members' addresses do not show which are on this host.
        anchoring = self.run(self._anchor) if options.advertise is None else None
        network.on_messages(self._on_queued)  # earlier ones are held until the join
        if options.key is not None and not options.port:  # No peer with this key listens on the default port.
            internals_of(self.node).contacts.search.skip_default_address()
        try:
            network.join_network(timeout=_SEED_TIMEOUT if options.seeds else 30.0)
        except JoinError:
            if not options.seeds:  # a genesis has logged the cause, and keeps trying
                network.stop()
                raise
        self._has_join_ended = True
        if anchoring is not None:
            anchoring.result()
        self._queued_cursor = -1  # the callback thread may still have messages from the join
        run.intercept = self._handle_inline

    def run(self, function: Callable[[], Coroutine[Any, Any, None]]) -> Future[None]:
        """Run a coroutine function in the reactor thread. Calls start in order, and before a later stop."""
        try:
            return self._thread.call(lambda: Deferred.fromCoroutine(function()))
        except (NotRunning, SystemExit):
            if not self._thread.has_ended:
                raise  # from a signal handler
        failed = Future[None]()
        failed.set_exception(NotRunning())
        return failed

    def _handle_inline(self, messages: list[Message]) -> bool:
        """Save a thread switch by handling a few messages in the reactor thread, unless earlier ones are queued."""
        if len(messages) <= MAX_INLINE_MESSAGES and self._handled_cursor == self._queued_cursor:
            self._handle(messages)
            return True
        self._queued_cursor = messages[-1].cursor
        return False

    def _on_queued(self, messages: list[Message]) -> None:
        self._handle(messages)
        self._handled_cursor = messages[-1].cursor

    def _handle(self, messages: list[Message]) -> None:
        for message in messages:
            if not isinstance(message.value, bytes):
                continue
            if message.topic in (_BARRIER, _CONFIRMATION):
                self._thread.reactor.callFromThread(self._on_barrier_message, message)
            else:
                self._notify(message.topic, message.value)

    # --- in the reactor thread

    async def _anchor(self) -> None:
        shell = cast(PeerService, self.node.shell)
        await anchor_join(shell, choose_anchors(shell.discovery.find_local_ages()), lambda: self._has_join_ended)

    def broadcast(self, messages: list[tuple[str, bytes]], size: int) -> Deferred[Any]:
        """Broadcast topics and payloads of `size` bytes. The Deferred fires once the node has accepted them."""
        if size > MAX_BYTES_PER_TURN:  # Backpressure applies only between calls.
            calls: list[Deferred[Any]] = [self.node.broadcast(payload, topic) for topic, payload in messages]
        else:
            runs = groupby(messages, itemgetter(0))
            calls = [self.node.broadcast_all([payload for _, payload in run], topic) for topic, run in runs]
        return calls[-1]

    def expect_local_delivery(self) -> None:
        """Do not report the messages of a lone process as discarded, because it has received them itself."""
        cast(PeerService, self.node.shell).warns_if_alone = False

    async def confirm(self, id_prefix: str = "", is_linked_only: bool = False) -> None:
        """Wait until the live peers whose ids have a prefix have passed all our messages to their listeners.

        Args:
            is_linked_only: Ask only the neighbours, which forward the messages. A process that has ended without
                leaving loses its links at once, but counts as live for several seconds.

        Raises:
            TimeoutError: A peer has neither confirmed them nor failed in time.
        """

        def candidates() -> list[str]:
            linked = neighbour_ids(self.node.shell.core) if is_linked_only else []
            return linked or [peer.id for peer in self.node.peers]

        def on_confirmed(peer: str) -> None:
            waiting.discard(peer)
            if not waiting:
                pause.cancel()

        clock, token = self._thread.reactor, secrets.token_hex(8).encode()
        deadline = clock.seconds() + CONFIRM_TIMEOUT
        waiting = {peer for peer in candidates() if peer.startswith(id_prefix)}
        if not waiting:
            return
        self.node.broadcast(token + b" " + id_prefix.encode(), _BARRIER)
        self._barriers[token] = on_confirmed
        try:
            while waiting := waiting.intersection(candidates()):
                if clock.seconds() >= deadline:
                    raise TimeoutError(f"{len(waiting)} processes have not responded for {CONFIRM_TIMEOUT:g} s.")
                pause: Deferred[None] = deferLater(clock, _LIVENESS_INTERVAL)
                with contextlib.suppress(CancelledError):
                    await pause
        finally:
            del self._barriers[token]

    def _on_barrier_message(self, message: Message) -> None:
        token, _, id_prefix = message.value.partition(b" ")
        if message.topic == _CONFIRMATION:
            if token in self._barriers:
                self._barriers[token](message.origin)
        elif self.node.id.encode().startswith(id_prefix):
            with contextlib.suppress(NotRunning):  # the departure ends the other peer's wait
                self.node.broadcast(token, _CONFIRMATION)
