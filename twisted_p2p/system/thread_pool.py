"""A thread pool whose threads do not inherit context variables."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context


class ThreadPool(ThreadPoolExecutor):
    """Starts its threads with an empty context, like `new_thread`."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule a call. The executor creates its threads here, and has no parameter for their context."""
        return Context().run(lambda: ThreadPoolExecutor.submit(self, fn, *args, **kwargs))
