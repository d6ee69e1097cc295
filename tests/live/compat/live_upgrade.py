"""A running network is upgraded one peer at a time, during a folder transfer and a stream of blocks."""

import json
import random
import re
import sys
from pathlib import Path

import attrs

from tests.live.processes import ROOT, Peers, Process, free_port
from tests.nodes.folders.trees import read_tree, write_tree
from tests.released import PREVIOUS, unpack

PROGRAM = """
import inspect, json, random, sys, threading
from pathlib import Path
import attrs
from twisted_p2p import LAN, Gap, Network

name, port, seed, state = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), json.loads(sys.argv[4])
print("code:", Path(inspect.getfile(Network)).parents[2])
is_stopping, lock = threading.Event(), threading.Lock()

def report(*words):
    with lock:
        print(*words, flush=True)

def block(miner, number):
    return number.to_bytes(4, "big") + random.Random(f"{miner} {number}").randbytes(100_000)

def mine():
    while not is_stopping.wait(0.25):
        peer.broadcast(block(name, state["mined"]), topic=name)
        report("mined", state["mined"])
        state["mined"] += 1

def read():
    for item in peer.messages(after=state["cursor"]):
        if isinstance(item, Gap):
            report("gap", item)
        elif item.origin != peer.id:
            number = int.from_bytes(item.value[:4], "big")
            report("block" if item.value == block(item.topic, number) else "corrupt", item.topic, number, item.cursor)

def fetch():
    peer.fetch(state["folder"], f"{name}-copy", progress=lambda progress: report("bytes", progress.done))
    report("fetched")

def start(function):
    thread = threading.Thread(target=function)
    thread.start()
    return thread

config = attrs.evolve(LAN, pieces_rate=state["rate"])
with Network(port=port, data_dir=name, genesis=port == seed, config=config) as peer:
    if port != seed:
        peer.join_network("127.0.0.1", seed)
    elif not state["folder"]:
        report("shared", json.dumps(peer.share("source")))
    start(read)
    report("joined")
    for command in map(str.strip, sys.stdin):
        if command == "begin":
            miner = start(mine)
            if port != seed:
                start(fetch)
        elif command == "rest":
            is_stopping.set()
            miner.join()
            report("resting")
        else:
            peer.set_upload_rate(0)
"""
"""A program for both releases. The peer at the port `seed` shares a folder, which the other peers fetch."""
UPLOAD_RATE = 200_000
"""In bytes per second. The folder would then take over two minutes, so its transfer spans all upgrades."""


@attrs.define
class Member:
    """A peer with its processes, of which the last is the running one."""

    name: str
    port: int = attrs.field(factory=free_port)
    processes: list[Process] = attrs.field(factory=list)

    @property
    def process(self) -> Process:
        return self.processes[-1]

    def reports(self, word: str) -> list[str]:
        """Return the rest of each line that starts with `word`, from all processes."""
        return re.findall(rf"^{word} (.*)$", "".join(each.stdout for each in self.processes), re.MULTILINE)

    def blocks_of(self, miner: Member) -> list[int]:
        """Return the numbers of the blocks received from `miner`, in the order of their delivery."""
        return [int(line.split()[0]) for line in self.reports(f"block {miner.name}")]

    def start(self, peers: Peers, code: Path, seed: int, folder: object) -> None:
        """Start a process with the package in `code`. It continues where the previous one has stopped."""
        cursor = max((int(line.split()[-1]) for line in self.reports("block")), default=0)
        state = {"cursor": cursor, "mined": len(self.reports("mined")), "folder": folder, "rate": UPLOAD_RATE}
        program = sys.executable, "-c", PROGRAM, self.name, str(self.port), str(seed), json.dumps(state)
        name = f"{self.name}-{len(self.processes)}"
        self.processes.append(peers.process("env", f"PYTHONPATH={code}", *program, name=name))
        self.process.wait_output("joined")
        assert self.reports("code:")[-1] == str(code)

    def rest(self) -> None:
        """Stop mining."""
        self.process.say("rest")
        self.process.wait_output("resting")

    def wait_blocks(self, miner: Member, count: int) -> None:
        """Wait for the first `count` blocks of `miner`."""
        self.process.wait_for(lambda: count - 1 in self.blocks_of(miner), f"{count} blocks of {miner.name}")

    def wait_download(self) -> None:
        """Wait until the running process has received more of the folder."""

        def count_steps() -> int:
            return len({*re.findall(r"^bytes (\d+)$", self.process.stdout, re.MULTILINE)})

        # The first report of a process only shows what the previous one had fetched.
        before = max(1, count_steps())
        self.process.wait_for(lambda: count_steps() > before, "more of the folder")


def wait_traffic(members: list[Member]) -> None:
    """Wait until every peer has a new block of every other peer, and every download has advanced."""
    counts = {miner.name: len(miner.reports("mined")) + 1 for miner in members}
    for member in members:
        for miner in members:
            if miner is not member:
                member.wait_blocks(miner, counts[miner.name])
    for member in members[1:]:
        member.wait_download()


def test_rolling_upgrade_loses_no_block_and_completes_the_folder(peers: Peers, tmp_path: Path) -> None:
    rng, released = random.Random(0), unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    source = peers.folder / "source"
    files = {f"large/{number}": rng.randbytes(5_000_000) for number in range(6)}
    write_tree(source, files | {f"small/{number}": rng.randbytes(30_000) for number in range(20)})
    members = publisher, first, second = [Member(name) for name in ("ann", "bob", "cat")]
    publisher.start(peers, released, publisher.port, None)
    folder = json.loads(publisher.reports("shared")[0])
    for member in first, second:
        member.start(peers, released, publisher.port, folder)
    for member in members:
        member.process.say("begin")
    wait_traffic(members)

    # In this order, an upgraded peer fetches from an old publisher, and then an old peer from an upgraded one.
    for member in first, publisher, second:
        member.rest()
        member.process.end_input()
        assert member.process.wait_end() == 0, member.process.output
        member.start(peers, ROOT, publisher.port, folder)
        member.process.say("begin")
        wait_traffic(members)
    assert not any("fetched" in process.stdout for member in members for process in member.processes)

    for member in members:
        member.process.say("unlimit")
        member.rest()
    for member in first, second:
        member.process.wait_output("fetched")
        assert read_tree(peers.folder / f"{member.name}-copy") == read_tree(source)
    for member in members:
        for miner in members:
            if miner is not member:
                count = len(miner.reports("mined"))
                member.wait_blocks(miner, count)
                assert member.blocks_of(miner) == [*range(count)], f"{member.name} from {miner.name}"
        assert member.reports("gap") == member.reports("corrupt") == []
