"""Corpus minimisation: selects the inputs that add coverage."""

import os
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

import twisted_p2p

_PACKAGE = os.path.dirname(os.path.abspath(twisted_p2p.__file__))
Edge = tuple[CodeType, int, int]
"""A transition between two lines of a function."""


def reached(call: Callable[[], object]) -> set[Edge]:
    """Return the edges in the package that a call covers."""
    edges = set[Edge]()

    def enter(frame: FrameType, event: str, argument: Any) -> Any:
        code, before = frame.f_code, 0
        if not code.co_filename.startswith(_PACKAGE):
            return None

        def step(frame: FrameType, event: str, argument: Any) -> Any:
            nonlocal before
            edges.add((code, before, frame.f_lineno))
            before = frame.f_lineno
            return step

        return step

    sys.settrace(enter)
    try:
        call()
    finally:
        sys.settrace(None)
    return edges


def select(kept: Iterable[Path], offered: Iterable[Path], call: Callable[[bytes], None], limit: int) -> list[Path]:
    """Greedily select the offered inputs that add the most coverage to those already kept.

    Args:
        limit: The maximum total number of inputs.
    """
    seen, count = set[Edge](), 0
    for file in kept:
        seen |= _reached_by(file, call)
        count += 1
    left = {file: _reached_by(file, call) for file in sorted(offered, key=lambda file: file.stat().st_size)}
    chosen = list[Path]()
    while left and count + len(chosen) < limit:
        best = max(left, key=lambda file: len(left[file] - seen))
        new = left.pop(best) - seen
        if not new:
            break
        seen |= new
        chosen.append(best)
    return chosen


def _reached_by(file: Path, call: Callable[[bytes], None]) -> set[Edge]:
    data = file.read_bytes()
    return reached(lambda: call(data))
