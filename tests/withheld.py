"""Fails a test or a fuzzer's seed in which a core has withheld a frame, so that the guard hides no bug.

A test that needs an invalid frame on the wire calls `disable_guard`. A test of the guard calls `take`.
"""

import traceback
from collections.abc import Iterator
from contextlib import contextmanager

from twisted.python.monkey import MonkeyPatcher

from twisted_p2p.core import wire
from twisted_p2p.core.links.link_manager import LinkManager
from twisted_p2p.core.links.link_state import Link
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.turn_context import TurnContext

WARNING = "was withheld, because it exceeds line_max"
"""Part of the warning, by which live tests detect the same in other processes."""
_report = TurnContext.report_withheld
_stacks: list[str] = []


def _record(turn: TurnContext, peer: str) -> None:
    _stacks.append("".join(traceback.format_stack(limit=6)[:-1]))
    _report(turn, peer)


class _UnguardedLinks(LinkManager):
    __slots__ = ()

    def send(self, link: Link, frame: wire.Frame) -> None:
        with MonkeyPatcher((wire, "is_acceptable", lambda line, line_max: True)):
            super().send(link, frame)


def disable_guard(core: PeerCore) -> None:
    """Let the core of a misbehaving peer send invalid frames."""
    core.links.__class__ = _UnguardedLinks


def watch() -> None:
    """Forget the earlier frames, and record those that any core of this process withholds from now on."""
    TurnContext.report_withheld = _record
    _stacks.clear()


def take() -> list[str]:
    """Return and forget the call stacks of the withheld frames."""
    stacks = _stacks[:]
    _stacks.clear()
    return stacks


def check() -> None:
    """Raise AssertionError if a frame was withheld."""
    stacks = take()
    assert not stacks, f"Invalid frames were withheld: {len(stacks)}. The first came from:\n{stacks[0]}"


@contextmanager
def forbidden() -> Iterator[None]:
    """Raise AssertionError after the block if it has withheld a frame."""
    watch()
    yield
    check()
