"""The exit codes of the `p2p` command."""

from __future__ import annotations

EXIT_SUCCESS, EXIT_FAILURE, EXIT_USAGE, EXIT_NO_PEER = 0, 1, 2, 3


EXIT_INTERRUPTED = 130
"""The exit code after Ctrl-C: 128 plus the signal number, as in shells."""
