"""The exit codes of the `p2p` command."""

from __future__ import annotations

DONE, NO, WRONG_USE, NO_PEER = 0, 1, 2, 3


INTERRUPTED = 130
"""The exit code after Ctrl-C: 128 plus the signal number, as in shells."""
