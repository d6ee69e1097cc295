"""What a user hears where nobody can connect, and what --map-port does then."""

from __future__ import annotations

import struct
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.net.test_portmap import OWN, PUBLIC, ROUTER, Wire, pcp
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.run.natstatus import AtHome, interface_at_home

HIDDEN = Changed(Kind.HIDDEN, "a" * 64, PUBLIC, 5050)


class Node:
    """A node with one neighbour."""

    port = 5050
    connections = ({"peer": "b" * 64},)

    def __init__(self, host: str, port: int = 5050) -> None:
        self.address, self.shell = (host, port), self
        self.opened: list[Any] = []
        self.mapped = self.opened.append

    def secret(self, purpose: str) -> bytes:
        """Of its key."""
        return purpose.encode().ljust(32)


class AtHomeTests(SynchronousTestCase):
    """A peer to which nobody outside can connect."""

    def begin(self, host: str = OWN, map_port: bool = False, router: str | None = ROUTER[0], own: str = OWN) -> AtHome:
        """It listens there, and finds that it is hidden."""
        self.node, self.wire, self.lines = Node(host), Wire(pcp), list[str]()
        home = AtHome(self.node, self.wire, self.lines.append, map_port, lambda: router, lambda _: own)
        home.change(HIDDEN)
        self.wire.pass_time(0.2)
        return home

    def test_advice(self) -> None:
        """It says through how many others it takes part, and what can be done."""
        self.begin()
        self.assertEqual(
            self.lines,
            [
                "Nobody outside can connect to this peer; it takes part through 1 other.",
                "If others are to reach it, start it with --map-port, which asks your router to let them in.",
            ],
        )
        self.assertEqual(self.wire.questions, [])

    def test_on_a_lan(self) -> None:
        """Where all are on the local network, and the peer listens for its own machine alone, no router is to blame."""
        lines = list[str]()
        AtHome(Node("127.0.0.1"), Wire(pcp), lines.append).change(Changed(Kind.HIDDEN, "a" * 64, "", 5050))
        self.assertIn("start it with --lan", lines[-1])

    def test_firewall(self) -> None:
        """Where it has a public address there is no router to blame."""
        for home in ({}, {"map_port": True, "own": PUBLIC}):
            self.begin(PUBLIC, **home)
            self.assertIn("firewall, to port 5050", self.lines[-1])
            self.assertEqual(self.wire.questions, [])

    def test_started_again(self) -> None:
        """A peer that was killed gets its port again from a router that lets only the same client change it."""
        held = list[bytes]()

        def strict(question: bytes) -> bytes:
            """RFC 6887, section 11.3: whoever comes with another nonce is refused."""
            held.append(question[24:36])
            return pcp(question, result=0 if held[-1] == held[0] else 2)

        for _ in range(2):
            node, wire = Node(OWN), Wire(strict)
            AtHome(node, wire, lambda _: None, True, lambda: ROUTER[0], lambda _: OWN).change(HIDDEN)
            wire.pass_time(0.2)
            self.assertEqual(node.opened, [(PUBLIC, 5050)])
        self.assertEqual(len(held), 2)

    def test_advertised(self) -> None:
        """With --advertise the router is asked, too, for the port that others are told; a name goes on to be told."""
        for host, expected in (("home.example", "home.example"), ("203.0.113.9", PUBLIC)):
            self.node, self.wire = Node(host, 7070), Wire(lambda question: pcp(question, port=7070))
            home = AtHome(self.node, self.wire, lambda _: None, True, lambda: ROUTER[0], lambda _: OWN)
            home.change(HIDDEN)
            self.wire.pass_time(0.2)
            self.assertEqual(struct.unpack("!HH", self.wire.questions[0][40:44]), (5050, 7070))
            self.assertEqual(self.node.opened, [(expected, 7070)])

    def test_map_port(self) -> None:
        """The router is asked once, and the node hears where others get in; at the end the port is closed."""
        home = self.begin(map_port=True)
        home.change(HIDDEN)
        self.wire.pass_time(0.2)
        self.assertEqual((self.node.opened, len(self.wire.questions)), ([(PUBLIC, 5050)], 1))
        home.change(Changed(Kind.REACHABLE, "a" * 64, PUBLIC, 5050))
        self.assertEqual(self.lines[-1], f"Others can connect to this peer, at {PUBLIC} port 5050.")
        home.stop()
        self.assertFalse(self.wire.is_open)

    def test_no_router(self) -> None:
        """Without a router that is said; nothing is left to stop."""
        self.begin(map_port=True, router=None).stop()
        self.assertIn("no router", self.lines[-1])

    def test_interface(self) -> None:
        """A router can't hand connections on to an address that only this machine has."""
        self.assertEqual(interface_at_home("192.168.7.9", lambda: "127.0.0.1"), "192.168.7.9")
        self.assertEqual(interface_at_home("127.0.0.1", lambda: None), "127.0.0.1")
        self.assertEqual(interface_at_home("127.0.0.1", lambda: "127.0.0.2"), "127.0.0.1")
