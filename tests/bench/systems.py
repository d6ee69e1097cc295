"""The systems under test: twisted_p2p, the bare relay, NATS and Zenoh, with optional features disabled."""

import attrs

LOGS = ("off", "normal", "full")
_WORDS = ("plaintext", "memory", "unsigned", *LOGS)
FIRST_LATE_PEER = 1000
"""Peers with this number or higher join late, and request the full history."""


@attrs.frozen
class System:
    """A system under test.

    Attributes:
        name: "zenoh"; or "ours", "bare" or "nats", optionally with a colon and comma-separated options: `plaintext`;
            `memory`, or SQLite's synchronous setting (`off`, `normal`, `full`); and `unsigned` for the bare relay.
            `memory` means no log for the bare relay, and no JetStream for NATS.
        tree: The checkout from which to import `twisted_p2p`, or "" for this one.
    """

    name: str
    tree: str = ""

    def __attrs_post_init__(self) -> None:
        if self.name != "zenoh" and (self.kind not in ("ours", "bare", "nats") or not self.words.issubset(_WORDS)):
            raise ValueError(f"Unknown system {self.name}. {System.__doc__}")

    @property
    def kind(self) -> str:
        """One of "ours", "bare", "nats" and "zenoh"."""
        return self.name.partition(":")[0].partition("@")[0]

    @property
    def words(self) -> frozenset[str]:
        """The options in the name."""
        return frozenset(filter(None, self.name.partition("@")[0].partition(":")[2].split(",")))

    @property
    def tls(self) -> bool:
        """Whether connections are encrypted."""
        return "plaintext" not in self.words

    @property
    def signed(self) -> bool:
        """Whether messages are signed and verified."""
        return "unsigned" not in self.words

    @property
    def synchronous(self) -> str | None:
        """SQLite's synchronous setting for the log, or None for a log in memory."""
        if "memory" in self.words:
            return None
        return next((log.upper() for log in LOGS if log in self.words), "NORMAL")
