"""Large messages are pulled between distant hosts, one of which runs the previous release.

The hosts are network namespaces; the test is skipped where those are not permitted.
"""

import json
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.live.netlab import Lab, available
from tests.live.patient import DEFINE_PATIENT
from tests.live.processes import Host, Peers, Process
from tests.released import PREVIOUS, unpack

DELAY, PORT = 0.015, 5050
SIZES = [200_000, 10, 10, 40_000, 5_000, 200_000, 20_000, 10, 200_000]
PROGRAM = f"""
{DEFINE_PATIENT}
import json, random, string, sys, time
address, seeds, options = sys.argv[1], json.loads(sys.argv[2]), json.loads(sys.argv[3])
role = dict(join=seeds) if seeds else dict(genesis=True)
peer = twisted_p2p.Network(address, port={PORT}, config=PATIENT, **role, **options)
peer.on_message(lambda got: print("got " + json.dumps([*got.value[:2], len(got.value[2])])))
with peer:
    print("started")
    while len(peer.connections) < 2 or len(peer.peers) < 4:
        time.sleep(0.05)
    peer.when_caught_up()
    print("joined")
    for command in sys.stdin:
        if command == "count\\n":
            print("pulls", peer._Network__peer.current().node.shell.core.turn.counts["pulls"])
            continue
        for number, size in enumerate({SIZES}):
            peer.broadcast([address, number, "".join(random.choices(string.ascii_letters, k=size))])
        if command == "send and stop\\n":
            break
"""


@pytest.fixture
def lab(peers: Peers) -> Iterator[Lab]:
    if why_not := available():
        pytest.skip(why_not)
    with Lab(hosts=5, delay=DELAY) as lab:
        yield lab
        peers.destroy()


def printed(process: Process, word: str) -> list[Any]:
    """Return the JSON values of the complete lines that begin with `word`."""
    lines = process.stdout.split("\n")[:-1]
    return [json.loads(line.removeprefix(word)) for line in lines if line.startswith(word)]


def wait_messages(receiver: Process, sender: Host) -> None:
    def received() -> list[list[int]]:
        return [rest for address, *rest in printed(receiver, "got ") if address == sender.address]

    receiver.wait_for(lambda: len(received()) >= len(SIZES), f"the messages of {sender.address}")
    assert received() == [[number, size] for number, size in enumerate(SIZES)]


def test_large_and_small_messages_arrive_in_order_from_senders_that_stop_at_once(
    lab: Lab, peers: Peers, tmp_path: Path
) -> None:
    def start(host: Host, *prefix: str, **options: str) -> Process:
        seeds = [] if host is lab.hosts[0] else [f"{lab.hosts[0].address}:{PORT}"]
        arguments = host.address, json.dumps(seeds), json.dumps(options)
        return peers.process(*host.command, *prefix, sys.executable, "-c", PROGRAM, *arguments)

    released = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    first = start(lab.hosts[0])
    first.wait_output("started")
    second = start(lab.hosts[1])
    old = start(lab.hosts[2], "env", f"PYTHONPATH={released}")
    volatile, durable = start(lab.hosts[3]), start(lab.hosts[4], data_dir=str(tmp_path / "data"))
    for process in first, second, old, volatile, durable:
        process.wait_output("joined")

    for sender in volatile, durable:
        sender.say("send and stop")
    for sender, host in zip((volatile, durable), lab.hosts[3:], strict=True):
        assert sender.wait_end() == 0, sender.output
        for receiver in first, second, old:
            wait_messages(receiver, host)
    old.say("send")
    for receiver in first, second:
        wait_messages(receiver, lab.hosts[2])
        receiver.say("count")
    assert sum(each.wait_for(partial(printed, each, "pulls "), "the number of #PULLs")[0] for each in (first, second))
