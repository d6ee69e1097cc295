"""Enforces the `type` and `concurrency` of `on_direct` in the reactor thread, wherever the handlers themselves run."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, maybeDeferred

from twisted_p2p import lazy_attrs as attrs
from twisted_p2p.errors import AskError, TypeMismatch
from twisted_p2p.nodes.callbackregistry import Callback, Concurrency
from twisted_p2p.nodes.directmessaging import Direct, PendingDelivery
from twisted_p2p.nodes.replies.producers import is_streamed
from twisted_p2p.nodes.values import restore
from twisted_p2p.nodes.wireerrors import NO_HANDLER, STOPPING, RequestRefused

HandlerRunner = Callable[[Callback, Direct], Any]
"""Starts a handler, and returns its result or a Deferred of it."""


class HandlerCall(PendingDelivery):
    """The result of a handler in another thread or event loop, which may keep running after a cancellation.

    Attributes:
        ended: fires once the handler has returned or been skipped.
    """

    def __init__(self, canceller: Callable[[Deferred[Any]], None]) -> None:
        super().__init__(canceller)
        self.ended: Deferred[None] = Deferred()

    def finish(self, result: Any) -> None:
        """Report the handler's result or Failure. Called in the reactor thread."""
        if not self.called:
            self.callback(result)
        if not self.ended.called:
            self.ended.callback(None)


@attrs.define(eq=False, repr=False)
class _LimitedCall:
    """A request or direct message that needs a slot. `running` is None until it has one."""

    callback: Callback
    direct: Direct
    done: PendingDelivery
    running: Deferred[Any] | None = None


@attrs.define(eq=False, repr=False)
class _HandlerSlots:
    """The free slots of one handler, and the calls that wait for one. The core's limits on open requests bound them."""

    free: int
    waiting: OrderedDict[_LimitedCall, None] = attrs.field(factory=OrderedDict)


def _convert(direct: Direct, kind: Any) -> Direct:
    """Return a direct message or request with its value as a handler's type. Raises AskError."""
    try:
        typed = msgspec.structs.replace(direct, message=restore(direct.message, kind))
    except TypeMismatch as error:
        raise AskError(str(error)) from None
    vars(typed).update(vars(direct))  # a streamed reply's `closed`
    return typed


@attrs.define(eq=False, repr=False)
class ConcurrencyLimits:
    """Starts handlers in the order in which their requests arrived, each within its own limit."""

    _clock: Any
    _run: HandlerRunner
    _slots: dict[Concurrency, _HandlerSlots] = attrs.field(factory=dict)
    """The handlers that are in use."""
    _is_ended: bool = False

    def call(self, callback: Callback, direct: Direct) -> Any:
        """Run a handler as soon as its limit allows, and return its result or a Deferred of it."""
        # A value is converted before it is queued, because a queued direct message may be confirmed to its sender.
        if callback.type is not None:
            direct = _convert(direct, callback.type)
        limit = callback.concurrency
        if limit is None:
            return self._run(callback, direct)
        if self._is_ended:
            raise RequestRefused(STOPPING)
        slots = self._slots.setdefault(limit, _HandlerSlots(limit.size))

        def cancel(_: object) -> None:
            slots.waiting.pop(call, None)
            if call.running is not None:
                call.running.cancel()

        call = _LimitedCall(callback, direct, PendingDelivery(cancel))
        call.done.is_concurrent = True
        slots.waiting[call] = None
        self._start_waiting(limit, slots)
        return call.done

    def end(self) -> None:
        """Refuse the waiting calls and all later ones, because the node is stopping. Other workers can take them."""
        self._is_ended = True
        for slots in [*self._slots.values()]:
            while slots.waiting:
                slots.waiting.popitem(last=False)[0].done.errback(RequestRefused(STOPPING))

    def refuse_removed(self) -> None:
        """Refuse the waiting calls of removed handlers, so that they need not wait for the running ones to end."""
        for slots in [*self._slots.values()]:
            for call in [*slots.waiting]:
                if call.callback.is_removed and call in slots.waiting:  # an earlier refusal may have cancelled it
                    del slots.waiting[call]
                    call.done.errback(RequestRefused(NO_HANDLER))

    def _start_waiting(self, limit: Concurrency, slots: _HandlerSlots) -> None:
        while slots.free and slots.waiting:
            call, _ = slots.waiting.popitem(last=False)
            if call.callback.is_removed:
                call.done.errback(RequestRefused(NO_HANDLER))
            else:
                slots.free -= 1
                self._start(call, lambda *_: self._clock.callLater(0, self._release, limit, slots))
        if slots.free == limit.size:
            self._slots.pop(limit, None)

    def _release(self, limit: Concurrency, slots: _HandlerSlots) -> None:
        slots.free += 1
        self._start_waiting(limit, slots)

    def _start(self, call: _LimitedCall, release: Callable[..., object]) -> None:
        # Only the request of a streamed reply has its signal before the handler runs.
        closed = vars(call.direct).get("closed")
        running = call.running = maybeDeferred(self._run, call.callback, call.direct)

        def on_result(result: Any) -> None:
            if closed is not None and is_streamed(result):
                closed.add_callback(release)  # the iterator does the work
            elif isinstance(running, HandlerCall):
                running.ended.addCallback(release)
            else:
                release()
            if not call.done.called:
                call.done.callback(result)

        running.addBoth(on_result)
        if isinstance(running, PendingDelivery):
            running.started.addCallback(lambda _: call.done.on_started())
        elif not call.done.called:
            call.done.on_started()
