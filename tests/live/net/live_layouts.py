"""Every feature works between a server and two clients that cannot dial the address that the server advertises.

To add a layout, write a function that prepares the lab, and list it in `LAYOUTS`.
"""

import json
import subprocess
import sys
from collections.abc import Callable
from itertools import permutations
from typing import Any

import attrs
import pytest

from tests.live.gateways import SSHServer, start_haproxy, start_squid
from tests.live.natlab import PORT, NatLab, available
from tests.live.processes import Host, Peers, Process

PROGRAM = """
import json, sys, time
from twisted_p2p import Kind, Network

def wait(find):
    while not (found := find()):
        time.sleep(0.05)
    return found

nick, settings, seed = sys.argv[1], json.loads(sys.argv[2]), json.loads(sys.argv[3])
peer, offered, greetings = Network(**settings, about={"nick": nick}, genesis=not seed, open=not seed), {}, []
peer.on_change(lambda change: change.kind is Kind.FAILED and print("reported as failed:", change.peer))
peer.on_change(lambda change: change.kind is Kind.HIDDEN and print("uses a relay"))
peer.on_message(lambda message: offered.update(message.value))
peer.on_direct(lambda request: f"{nick} greets {request.message}")
with peer:
    if seed:
        peer.join_network(*seed)
    shelf = peer.dictionary("shelf")
    peer.serve_tunnel("greeting", lambda sock, _: sock.sendall(nick.encode() * 100_000), allow=lambda _: True)
    print("joined")
    for line in sys.stdin:
        step, other = line.split()
        ids = lambda: {peer.about(node["peer"]).get("nick"): node["peer"] for node in peer.nodes_in_network}
        other_id = wait(lambda: ids().get(other))
        if step == "publish":
            peer.broadcast({nick: peer.share(nick.encode() * 100_000)})
            shelf.set(nick, nick.upper())
            result = "done"
        elif step == "broadcast":
            result = wait(lambda: offered.get(other))["size"]
        elif step == "request":
            result = peer.ask(other_id, nick)
        elif step == "dictionary":
            result = wait(lambda: shelf.get(other))
        elif step == "file":
            result = peer.fetch(offered[other]) == other.encode() * 100_000
        elif step == "tunnel":
            with peer.open_tunnel(other_id, "greeting") as sock:
                result = sock.makefile("rb").read() == other.encode() * 100_000
        elif step == "join":
            group = peer.group(other)
            group.on_message(lambda message: greetings.append(message.value))
            group.join_network()
            result = "done"
        elif step == "greet":
            peer.group(other).broadcast(other)
            result = "done"
        elif step == "greeted":
            result = wait(lambda: other in greetings)
        print(f"{step} {other}: {result}")
"""
FORWARDER = """
import sys
from twisted.internet import reactor
from twisted.protocols.portforward import ProxyFactory
reactor.listenTCP(443, ProxyFactory(sys.argv[1], int(sys.argv[2])), interface=sys.argv[1])
print("forwarding")
reactor.run()
"""


@attrs.frozen
class Layout:
    """How the clients, on the first machines of LANs 0 and 1, reach the server.

    Attributes:
        seed: The address through which the clients join.
        server_settings: The server's arguments for `Network`.
        client_settings: Each client's arguments for `Network`.
    """

    server: Host
    seed: tuple[str, int]
    server_settings: dict[str, Any]
    client_settings: tuple[dict[str, Any], dict[str, Any]] = ({"port": PORT}, {"port": PORT})


def allow_only(host: Host, port: int) -> None:
    """Drop new connections from other machines, except those to `port`."""
    _drop(host, f"tcp dport != {port}")


def allow_only_from(host: Host, source: Host) -> None:
    """Drop new connections from all machines except `source`."""
    _drop(host, f"ip saddr != {source.address}")


def _drop(host: Host, condition: str) -> None:
    rule = f'iifname "eth0" ct state new {condition} drop'
    table = f"table ip wall {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
    subprocess.run([*host.command, "nft", "-f", "-"], input=table + "\n", text=True, check=True)


def published_port(lab: NatLab, peers: Peers) -> Layout:
    """A container started with `-p 5050:5050`, or a cloud VM behind a one-to-one NAT."""
    lab.forward(2)
    return Layout(lab.lans[2][0], (lab.router(2), PORT), {"host": "0.0.0.0", "port": PORT})


def forwarder_on_443(lab: NatLab, peers: Peers) -> Layout:
    """The server's firewall admits only port 443, where a forwarder hides the clients' addresses."""
    server = lab.public[0]
    allow_only(server, 443)
    peers.process(*server.command, sys.executable, "-c", FORWARDER, server.address, str(PORT)).wait_output("forwarding")
    return Layout(server, (server.address, 443), {"host": server.address, "port": PORT})


def ssh_tunnel(lab: NatLab, peers: Peers) -> Layout:
    """All three peers advertise 127.0.0.1:5050, and each client runs `ssh -L`."""
    server = lab.public[0]
    allow_only(server, 22)
    sshd = SSHServer(peers, server)
    for lan in lab.lans[:2]:
        sshd.forward(lan[0], "-L", 6000, f"127.0.0.1:{PORT}")
    return Layout(server, ("127.0.0.1", 6000), {"port": PORT})


def http_proxy(lab: NatLab, peers: Peers) -> Layout:
    """Only Squid can resolve the server's name and connect to it, and it allows only port 443."""
    server, gateway = lab.public
    allow_only_from(server, gateway)
    url = start_squid(peers, gateway, ("ann", "secret"), {"server.test": server.address})
    settings = {"proxy": url.replace("//", "//ann:secret@")}
    return Layout(server, ("server.test", 443), {"host": server.address, "port": 443}, (settings, settings))


def socks_proxy(lab: NatLab, peers: Peers) -> Layout:
    """Each client runs `ssh -D` to the only host that can connect to the server."""
    server, gateway = lab.public
    allow_only_from(server, gateway)
    sshd = SSHServer(peers, gateway)
    ann, bob = ({"proxy": sshd.socks_proxy(lan[0])} for lan in lab.lans[:2])
    return Layout(server, (server.address, PORT), {"host": server.address, "port": PORT}, (ann, bob))


LAYOUTS = [published_port, forwarder_on_443, ssh_tunnel, http_proxy, socks_proxy]


@attrs.frozen
class Programs:
    """The running copies of `PROGRAM`, by nickname."""

    peers: Peers
    nodes: dict[str, Process] = attrs.field(factory=dict)

    def start(self, nick: str, host: Host, settings: dict[str, Any], seed: tuple[str, int] | None = None) -> None:
        arguments = nick, json.dumps(settings), json.dumps(seed)
        self.nodes[nick] = self.peers.process(*host.command, sys.executable, "-c", PROGRAM, *arguments, name=nick)

    def run(self, nick: str, step: str, other: str, result: object = "done") -> None:
        self.nodes[nick].say(f"{step} {other}")
        assert f"{step} {other}: {result}\n" in self.nodes[nick].wait_output(f"{step} {other}: ")


def test_clients_of_different_peers_behind_haproxy_share_requests_a_group_and_a_file(peers: Peers) -> None:
    """HAProxy balances by source address, so no repeated dial can bring the clients to a common relay."""
    if why_not := available():
        pytest.skip(why_not)
    programs = Programs(peers)
    with NatLab(public=0, machines=[1, 1, 4]) as lab:
        balancer, *pods = lab.lans[2]
        lab.forward(2)
        for number, pod in enumerate(pods):
            seed = (pods[0].address, PORT) if number else None
            programs.start(f"pod{number}", pod, {"host": pod.address, "port": PORT}, seed)
        for node in programs.nodes.values():
            node.wait_output("joined\n")
        start_haproxy(peers, balancer, PORT, pods, "source")
        for nick, lan in zip(("ann", "bob"), lab.lans, strict=False):
            programs.start(nick, lan[0], {}, (lab.router(2), PORT))
        for nick in "ann", "bob":
            programs.nodes[nick].wait_output("joined\n")
        for other in "pod0", "pod1", "pod2", "bob":
            programs.run("ann", "request", other, f"{other} greets ann")
            programs.run(other, "request", "ann", f"ann greets {other}")
        programs.run("ann", "publish", "ann")
        programs.run("bob", "broadcast", "ann", 300_000)
        programs.run("bob", "file", "ann", True)
        programs.run("ann", "join", "ann")
        programs.run("bob", "join", "ann")
        programs.run("ann", "greet", "ann")
        programs.run("bob", "greeted", "ann", True)
        programs.run("bob", "tunnel", "ann", True)
        for node in programs.nodes.values():
            assert "reported as failed" not in node.stdout, node.output


@pytest.mark.parametrize("prepare", LAYOUTS)
def test_all_features_work_and_no_peer_is_reported_as_failed(
    peers: Peers, prepare: Callable[[NatLab, Peers], Layout]
) -> None:
    if why_not := available():
        pytest.skip(why_not)
    programs = Programs(peers)
    nodes, start, run = programs.nodes, programs.start, programs.run
    # The second public host is free for a proxy.
    with NatLab(public=2, machines=[1, 1, 1]) as lab:
        layout = prepare(lab, peers)
        start("server", layout.server, layout.server_settings)
        nodes["server"].wait_output("joined\n")
        for nick, lan, settings in zip(("ann", "bob"), lab.lans, layout.client_settings, strict=False):
            start(nick, lan[0], settings, layout.seed)
        for nick in "ann", "bob":
            nodes[nick].wait_output("joined\n")
            nodes[nick].wait_output("uses a relay\n")
        for nick in nodes:
            run(nick, "publish", nick)
        for nick, other in permutations(nodes, 2):
            run(nick, "broadcast", other, len(other) * 100_000)
            run(nick, "request", other, f"{other} greets {nick}")
            run(nick, "dictionary", other, other.upper())
            run(nick, "file", other, True)
        # The second group consists of the clients, so it needs a hole punch or a relay circuit.
        for creator in "server", "ann":
            run(creator, "join", creator)
            run("bob", "join", creator)
            run(creator, "greet", creator)
            run("bob", "greeted", creator, True)
        for nick, other in permutations(nodes, 2):
            run(nick, "tunnel", other, True)
        for node in nodes.values():
            assert "reported as failed" not in node.stdout, node.output
