"""Measures for how long a download has received no data, which the timeouts of files and folders limit."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import attrs
from twisted.internet.interfaces import IReactorTime

from twisted_p2p.nodes.waiters import pause

_TICK = 1.0
"""The seconds between two checks."""
_MAX_GAP = 4.0
"""More seconds between two checks mean that the process was asleep. The last look-up before a timeout takes fewer."""
_RESOLUTION = 0.001


@attrs.define(eq=False, repr=False)
class IdleTimer:
    """Counts the seconds without data, except while the process is asleep or waits for its own disk.

    Attributes:
        parent: The timer of the folder to which a file belongs. It is suspended whenever this timer is.
    """

    clock: IReactorTime
    parent: IdleTimer | None = None
    _idle: float = 0.0
    _counted_until: float = attrs.Factory(lambda self: self.clock.seconds(), takes_self=True)
    _suspensions: int = 0

    @property
    def is_suspended(self) -> bool:
        """Whether the download is waiting for the local peer."""
        return bool(self._suspensions)

    def seconds(self) -> float:
        """Return the idle time. It is accurate only if it is checked regularly, as `wait` does."""
        now = self.clock.seconds()
        elapsed, self._counted_until = now - self._counted_until, now
        if not self._suspensions:
            self._idle += elapsed if elapsed <= _MAX_GAP else _TICK
        return self._idle

    def has_reached(self, seconds: float) -> bool:
        """Return whether the timer is running, and shows at least `seconds`."""
        return self.seconds() >= seconds - _RESOLUTION and not self._suspensions

    def reset(self) -> None:
        """Start again from 0."""
        self._idle, self._counted_until = 0.0, self.clock.seconds()

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Stop counting for the duration of the context."""
        self.seconds()
        self._suspensions += 1
        try:
            with self.parent.suspended() if self.parent else nullcontext():
                yield
        finally:
            self.seconds()
            self._suspensions -= 1

    async def wait(self, seconds: float) -> None:
        """Wait until the idle time reaches `seconds`, which may be infinite."""
        await pause(self.clock, 0)  # Even with a timeout of 0, a fetch that needs no other peer gets its turn.
        while not self.has_reached(seconds):
            await pause(self.clock, _TICK if self._suspensions else min(_TICK, seconds - self._idle))
