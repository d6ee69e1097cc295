"""Lets the subscriptions of a `Node` continue after a restart, which only the replacement of a public group causes."""

from __future__ import annotations

from twisted_p2p.nodes.pubsub.deferreds import DeferredConsumer


class RestartableConsumer(DeferredConsumer):
    """A subscription whose callback's coroutine ends with a run, and starts again with the next."""

    async def _run(self) -> None:
        try:
            await super()._run()
        finally:
            self._has_started = False
