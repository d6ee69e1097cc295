"""Dictionary synchronisation between the current code and the supported releases, in both directions."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.live.processes import TIMEOUT, wait_until
from tests.live.releases import release_params
from tests.released import SUPPORTED, unpack
from twisted_p2p import Network

OLD_PEER = """
import sys, twisted_p2p
with twisted_p2p.Network() as peer:
    print(sys.modules["twisted_p2p"].__file__, flush=True)
    for line in sys.stdin:
        print(eval(line), flush=True)
"""
KEYS = '{f"k{n}": str(n) * 40 for n in range(3000)}'
Evaluate = Callable[[str], str]


@pytest.fixture(params=release_params(SUPPORTED))
def old(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Evaluate]:
    """Yield a function that evaluates an expression in a released peer's process."""
    code = unpack(request.param / "code.tar.xz", tmp_path / "code")
    with subprocess.Popen(
        [sys.executable, "-c", OLD_PEER],
        env={**os.environ, "PYTHONPATH": str(code)},
        cwd=tmp_path,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        stdin, stdout = process.stdin, process.stdout
        assert stdin is not None and stdout is not None
        assert stdout.readline().startswith(str(code))

        def evaluate(expression: str) -> str:
            stdin.write(expression + "\n")
            stdin.flush()
            return str(stdout.readline().strip())

        yield evaluate


def test_new_peer_fetches_from_an_old_holder(old: Evaluate) -> None:
    """The old peer is accounted for in each round: as a holder, without the dictionary, and without positions."""
    old(f'peer.dictionary("d").update({KEYS})')
    old('peer.dictionary("d").who_has("k2999"), peer.dictionary("d").when_complete()')
    with Network() as peer:
        peer.join_network("127.0.0.1", int(old("peer.port")))
        copy, unknown = peer.dictionary("d"), peer.dictionary("unknown")
        for each in (copy, unknown):
            each.when_complete(TIMEOUT)
        peer.when_caught_up(TIMEOUT)
        assert dict(copy) == {f"k{n}": str(n) * 40 for n in range(3000)}
        assert (copy.skipped, unknown.skipped, peer.catch_up_skipped) == ({}, {}, {})
        copy["new"] = 1
        wait_until(lambda: old('peer.dictionary("d").get("new")') == "1", "the write at the old peer")


def test_old_peer_fetches_from_a_new_holder(old: Evaluate, tmp_path: Path) -> None:
    """The new peer has the dictionary only on disk. Its reply for an unknown dictionary is harmless."""
    with Network(genesis=True, data_dir=tmp_path / "new") as peer:
        copy = peer.dictionary("d")
        copy.update({f"k{n}": str(n) * 40 for n in range(3000)})
        copy.who_has("k2999")
        copy.close()
        old(f'peer.join_network("127.0.0.1", {peer.port})')
        assert old('[peer.dictionary(name).when_complete() for name in ("d", "unknown")]') == "[None, None]"
        assert old(f'dict(peer.dictionary("d")) == {KEYS}') == "True"


def test_old_peer_fetches_from_a_new_peer_that_has_never_opened_the_dictionary(old: Evaluate, tmp_path: Path) -> None:
    with Network(genesis=True, data_dir=tmp_path / "new") as server:
        with Network() as writer:
            writer.join_network("127.0.0.1", server.port)
            writer.dictionary("d")["ann"] = 1
            writer.dictionary("d").who_has("ann", TIMEOUT)
        old(f'peer.join_network("127.0.0.1", {server.port})')
        assert old('peer.dictionary("d").when_complete(), dict(peer.dictionary("d"))') == "(None, {'ann': 1})"
