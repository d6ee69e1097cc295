"""Runs coroutines concurrently, so that none of them outlives the caller."""

from collections.abc import Coroutine, Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

AnyCoroutine = Coroutine[Any, Any, Any]


async def run_together(tasks: Sequence[AnyCoroutine], background: Sequence[AnyCoroutine] = ()) -> None:
    """Wait until all `tasks` have returned, or any coroutine has raised an exception. Then cancel the others."""
    done, remaining = Deferred[None](), len(tasks)

    def on_ended(result: object, is_task: bool) -> None:
        nonlocal remaining
        remaining -= is_task
        if not done.called and isinstance(result, Failure):
            done.errback(result)
        elif not done.called and not remaining:
            done.callback(None)

    running = [Deferred.fromCoroutine(each).addBoth(on_ended, each in tasks) for each in [*tasks, *background]]
    try:
        await done
    finally:
        for each in running:
            each.cancel()
