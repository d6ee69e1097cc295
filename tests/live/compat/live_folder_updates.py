"""A folder with a manifest of two pieces is updated between current peers and a peer of an earlier release."""

import json
import sys
from pathlib import Path

from tests.live.compat.live_released_transfers import PROGRAM
from tests.live.processes import TIMEOUT, Peers, wait_until
from tests.nodes.folders.trees import read_tree, write_tree
from tests.released import PREVIOUS, unpack
from twisted_p2p import Network

PATHS = [f"{'d' * 240}/{'e' * 240}/{number:03}" for number in range(500)]


def test_updates_travel_in_both_directions(peers: Peers, tmp_path: Path) -> None:
    code = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    source, old_copy, new_copy = (tmp_path / name for name in ("project", "old", "new"))
    write_tree(source, dict.fromkeys(PATHS, b""))
    with Network(genesis=True) as new:
        arguments = "{}", json.dumps(["127.0.0.1", new.port])
        old = peers.process("env", f"PYTHONPATH={code}", sys.executable, "-c", PROGRAM, *arguments)
        old.wait_output("joined")

        def call_old(*call: object) -> None:
            results = old.stdout.count(f"{call[-1]} ")
            old.say(json.dumps(call, default=str))
            wait_until(lambda: old.stdout.count(f"{call[-1]} ") > results, f"the result of {call[0]}")

        for edit in range(2):
            write_tree(source, {PATHS[edit]: b"from the new peer"})
            call_old("fetch", new.share(source), old_copy)
            assert read_tree(old_copy) == read_tree(source)
        new.unshare(source)
        for edit in range(2):
            write_tree(source, {PATHS[edit]: b"from the old peer, and longer"})
            call_old("share", source)
            new.fetch(f"project@{new.peers[0].id}", new_copy, timeout=TIMEOUT)
            assert read_tree(new_copy) == read_tree(source)
