"""When a follower fetches again. `p2p fetch --follow` shares this rule with a peer's own followers."""

from collections.abc import Mapping

from twisted_p2p.store.folders.kept_links import SKIPPED_TARGET

FOLLOW_RETRY_DELAYS = 2.0, 60.0
"""The first and the longest delay, in seconds, before a follower repeats a failed fetch."""


class RetryDelays:
    """The back-off of one follower."""

    def __init__(self, limits: tuple[float, float]) -> None:
        self._first, self._longest = limits
        self._last = 0.0

    def reset(self) -> None:
        """Begin with the first delay again."""
        self._last = 0.0

    def after_error(self) -> float:
        """Return the seconds to pause after an attempt that has no result."""
        self._last = min(2 * self._last or self._first, self._longest)
        return self._last

    def after_result(self, failed: Mapping[str, str]) -> float | None:
        """Return the seconds after which to fetch the same version again, or None if it needs no further fetch.

        A newer version must end the wait, because the content of a busy folder is available only while it is new.

        Args:
            failed: As in `FolderResult`.
        """
        # A link that waits for a skipped path would fail again, and each attempt would make further conflict copies.
        if {*failed.values()} <= {SKIPPED_TARGET}:
            self.reset()
            return None
        return self.after_error()
