"""A receiver of release 1.5.0 beside a peer that is still fetching the same folder."""

from __future__ import annotations

import random
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs

from tests.live.processes import TIMEOUT, Peers, wait_until
from tests.nodes.folders.trees import read_tree, write_tree
from tests.released import RELEASES, unpack
from twisted_p2p import LAN, Network

RELEASE = next(each for each in RELEASES if each.name == "1.5.0")
FETCH = """
import sys
from twisted_p2p import Network, NoAnswer
with Network() as peer:
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    try:
        peer.fetch(sys.argv[2], "old", timeout=3)
    except NoAnswer as error:
        print(type(error).__name__, flush=True)
    input()
    print("transferred", peer.fetch(sys.argv[2], "old").transferred, flush=True)
"""


def test_old_receiver_uses_a_copy_only_once_it_is_complete(peers: Peers, tmp_path: Path) -> None:
    rng, source, target = random.Random(0), tmp_path / "project", tmp_path / "copy"
    tree = {"first": b"first", "second": rng.randbytes(500_000), "large": rng.randbytes(2**20 + 1)}
    write_tree(source, tree)
    write_tree(target, {"first": b"first"})
    code = unpack(RELEASE / "code.tar.xz", tmp_path / "code")

    with ThreadPoolExecutor() as threads, Network(genesis=True) as bob:
        with Network(config=attrs.evolve(LAN, pieces_rate=20_000)) as slow:
            slow.join_network(*bob.address)
            folder, reports = slow.share(source)["folder"], list[object]()
            fetch = threads.submit(bob.fetch, folder, target, timeout=TIMEOUT, progress=reports.append)
            wait_until(lambda: reports, "the start of the transfer")

        old = peers.process("env", f"PYTHONPATH={code}", sys.executable, "-c", FETCH, str(bob.port), folder)
        old.wait_output("FileAbsent")
        assert not fetch.done()
        assert not (peers.folder / "old").exists()

        with Network() as fast:
            fast.join_network(*bob.address)
            fast.share(source)
            fetch.result(TIMEOUT)
        old.say("")
        old.wait_output(f"transferred {sum(map(len, tree.values()))}")
    assert read_tree(peers.folder / "old") == tree
