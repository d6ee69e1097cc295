"""What a long member list costs in bytes and CPU time.

    python -m tests.bench.members [--members 10000] [--rounds 5]

Each member has joined by a single-use invitation, so the list has two entries per member. Two simulated peers with
Ed25519 keys run the real protocol code. Bytes are those of the member list frames, without TLS. Times are medians of
CPU time; only saving and loading use a file.
"""

import argparse
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median

from tests.bench.meters import machine
from tests.nodes.members.crowd import add_absent_members
from twisted_p2p.core.actions import WriteLines
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.memberlist.signed_list import MemberList
from twisted_p2p.core.wire import ListEntry
from twisted_p2p.store.member_list_files import MemberListFiles
from twisted_p2p.testing import MemoryNetwork

LIST_FRAMES = (b'{"title":"#MEMBER_', b'{"title":"#GIVE_MEMBERS"')


def list_bytes(network: MemoryNetwork, change: Callable[[], object]) -> int:
    """Make a change, and return the bytes of the member list frames that it causes, in both directions."""
    writes: list[WriteLines] = []
    network.world.on_write = writes.append
    change()
    network.advance(30)
    network.world.on_write = None
    return sum(len(line) + 1 for write in writes for line in write.lines if line.startswith(LIST_FRAMES))


def milliseconds(rounds: int, call: Callable[[int], object]) -> str:
    """Return the median CPU time of `call`, which receives the number of the round."""
    times = []
    for number in range(rounds):
        began = time.process_time()
        call(number)
        times.append(time.process_time() - began)
    return f"{1000 * median(times):.1f} ms"


def measure(members: int, rounds: int, folder: Path) -> dict[str, str]:
    """Return the figures by their descriptions."""
    network = MemoryNetwork(real_keys=True)
    founder, member = network.node(), network.node()
    network.settle()
    member.accept(founder.invite())
    founder.invite(name="first")
    network.advance(5)
    shell = network.world.peers[0]
    roster, files, timed = shell.roster, MemberListFiles(folder), partial(milliseconds, rounds)
    download = list_bytes(network, lambda: add_absent_members(shell, members))
    old = roster.lists[0]
    expulsion = list_bytes(network, lambda: founder.expel(f"member {members - 1}"))
    new = roster.lists[0]
    difference = [*new.changes(old.head.version)]
    return {
        "download of the whole list": f"{download:,} bytes",
        "one expulsion, per link": f"{expulsion:,} bytes",
        "`invite(name=...)`": timed(lambda number: founder.invite(name=f"new {number}")),
        "`expel(name)`": timed(lambda number: founder.expel(f"member {number}")),
        "`members()`": timed(lambda _: founder.members()),
        "verifying and applying one expulsion": timed(
            lambda _: member_adopts(Roster("", roster.verifier, roster.enrolment, lists=(old,)), new, difference)
        ),
        "verifying the whole list": timed(lambda _: MemberList.assemble(new.head, None, new)),
        "saving the list after a change": timed(lambda _: files.save_lists(roster, roster.lists)),
        "loading the list at start-up": timed(lambda _: files.load(Roster("", roster.verifier, roster.enrolment))),
    }


def member_adopts(roster: Roster, new: MemberList, difference: list[ListEntry]) -> None:
    """Do what a member does with a pushed difference, including the new proof for its handshakes."""
    signed = MemberList.assemble(new.head, roster.lists[0], difference)
    assert roster.wants(new.head) and signed is not None and roster.add_list(signed)
    signed.prove(difference[0].key)


def main() -> None:
    """Parse the options, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--members", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        figures = measure(options.members, options.rounds, Path(folder))
    print(f"| {options.members:,} members | cost |\n| --- | --- |")
    print("".join(f"| {name} | {figure} |\n" for name, figure in figures.items()))
    print(f"{machine()}.")


if __name__ == "__main__":
    main()
