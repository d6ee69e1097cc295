"""Two peers behind separate NATs exchange requests through a public relay."""

import sys

import pytest

from tests.live.natlab import NatLab, available
from tests.live.processes import Host, Peers, Process

PROGRAM = """
import sys, time
from twisted_p2p import Network
host, nick, *rest = sys.argv[1:]
peer = Network(host, open=not rest, about={"nick": nick})
peer.on_direct(lambda question: f"{nick} has heard {len(question.message)} letters")
peer.start(5050)
with peer:
    if rest:
        peer.join_network(rest[0], 5050)
    print("joined", flush=True)
    for line in sys.stdin:
        while True:  # a new peer's record takes a moment to arrive
            others = {peer.about(node["peer"]).get("nick"): node["peer"] for node in peer.nodes_in_network}
            if line.strip() in others:
                break
            time.sleep(0.05)
        other = others[line.strip()]
        began = time.perf_counter()
        print(peer.ask(other, "x" * 250_000), flush=True)
        print(f"It took {1000 * (time.perf_counter() - began):.0f} ms.", file=sys.stderr)
"""


def test_nat_peers_exchange_near_maximum_size_requests_without_an_open_port(peers: Peers) -> None:
    why_not = available()
    if why_not:
        pytest.skip(why_not)
    with NatLab(public=1, machines=[1, 1]) as lab:

        def start(host: Host, nick: str, *join: str) -> Process:
            command = (*host.command, sys.executable, "-c", PROGRAM, host.address, nick, *join)
            started = peers.process(*command, name=nick)
            started.wait_output("joined\n")
            return started

        public = start(lab.public[0], "public")
        ann, bob = (start(lab.lans[n][0], nick, lab.public[0].address) for n, nick in enumerate(("ann", "bob")))
        for one, nick in ((ann, "bob"), (bob, "ann"), (ann, "public"), (public, "bob")):
            one.say(nick)
            one.wait_output(f"{nick} has heard 250000 letters\n")
            print(one.name, "asks", nick, *one.stderr.splitlines()[-1:])
