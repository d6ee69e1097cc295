"""Temporarily replaces the process's sources of randomness with seeded generators."""

import os
import random
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import Any

import hypothesis.core
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from twisted.python.monkey import MonkeyPatcher

_WRAPPERS = ("random", "secrets", "uuid", "nacl.utils", "nacl.signing", "nacl.public", "nacl.secret", __name__)
"""Modules that draw random bytes on behalf of their caller."""
_real_urandom, _real_seed = os.urandom, random.Random.seed


class RandomStreams:
    """Independent seeded generators, one for each thread and calling module.

    With a single generator, a test's keys would depend on thread scheduling, and on whether an earlier test had already
    triggered a library's lazy initialisation.
    """

    def __init__(self, seed: str) -> None:
        self.forks = 0
        self.consumers: set[str] = set()
        """The modules that have drawn from a stream."""
        self.reseed(seed)

    def reseed(self, seed: str) -> None:
        """Restart all streams and the global generator of `random`. The calling thread becomes thread 0."""
        self.seed = seed
        self._thread_numbers = count(1)
        self._local = threading.local()
        self._local.number, self._local.streams = 0, {}
        random.seed(seed)

    def read(self, size: int) -> bytes:
        """Return the next `size` bytes of the caller's stream."""
        frame = sys._getframe()
        while frame.f_back is not None and frame.f_globals.get("__name__") in _WRAPPERS:
            frame = frame.f_back
        module, local = frame.f_globals.get("__name__", ""), self._local
        if not hasattr(local, "streams"):
            local.number, local.streams = next(self._thread_numbers), {}
        if module not in local.streams:
            self.consumers.add(module)
            local.streams[module] = random.Random(f"{self.seed} thread {local.number} {module}")
        return local.streams[module].randbytes(size)


_active: list[RandomStreams] = []
"""The streams of the enclosing `seeded` blocks, innermost last."""


def _urandom(size: int) -> bytes:
    # A library that is first imported during a test may keep this function for the rest of the process.
    return _active[-1].read(size) if _active else _real_urandom(size)


def _seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
    _real_seed(generator, _urandom(32) if a is None else a, version)


def _generate_key(kind: Any) -> Any:
    return kind.from_private_bytes(_urandom(32))


@contextmanager
def seeded(seed: str) -> Iterator[RandomStreams]:
    """Derive all random values in this block from `seed`, and restore the real sources afterwards.

    Covers `os.urandom` (and so PyNaCl and `uuid4`), `random` including `SystemRandom` and `Random()`, `secrets`,
    `tempfile` names, the Ed25519 and X25519 keys of `cryptography`, and Hypothesis.
    """
    patcher = MonkeyPatcher(
        (os, "urandom", _urandom),
        (random, "_urandom", _urandom),
        (random.Random, "seed", _seed),
        (random, "seed", partial(_seed, random._inst)),
        (tempfile, "_name_sequence", None),  # created on demand, with a new Random()
        (tempfile, "TMP_MAX", 10_000),  # the names repeat, so they collide with all that a killed run has left
        (Ed25519PrivateKey, "generate", partial(_generate_key, Ed25519PrivateKey)),
        (X25519PrivateKey, "generate", partial(_generate_key, X25519PrivateKey)),
        (hypothesis.core, "global_force_seed", seed),  # what pytest's --hypothesis-seed sets
    )
    tempfile.gettempdir()  # its first call uses up a random name
    state = random.getstate()
    _active.append(RandomStreams(seed))
    patcher.patch()
    try:
        yield _active[-1]
    finally:
        patcher.restore()
        _active.pop()
        random.setstate(state)


def _count_fork() -> None:
    if _active:
        _active[-1].forks += 1


def _reseed_child() -> None:
    """Give a forked child its own streams, so that it does not generate the same keys as its parent or siblings."""
    if _active:
        _active[-1].reseed(f"{_active[-1].seed} fork {_active[-1].forks}")


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_count_fork, after_in_child=_reseed_child)
