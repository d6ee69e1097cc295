"""The back-off that `p2p fetch --follow` shares with a peer's own followers. The command cannot import those."""

FOLLOW_RETRY_DELAYS = 2.0, 60.0
"""The first and the longest delay, in seconds, before a follower repeats a failed fetch."""
