"""Tests each access rule of a server against each route by which a client can reach it."""

from collections.abc import Callable
from functools import partial
from ipaddress import ip_network
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import Node, P2PError
from twisted_p2p.core.actions import Dial, Reason
from twisted_p2p.core.links.access import AccessRules, PeerList
from twisted_p2p.core.links.link_state import LinkPurpose
from twisted_p2p.sim.nat_routers import NatPortPolicy, NatRouters
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.testing import MemoryNetwork

CLIENT, BYSTANDER, SERVER = "198.51.100.7", "203.0.113.7", "33.0.0.1"
CLIENT_RANGE = ip_network("198.51.100.0/24")
FALSE_ADDRESS = "40.0.0.1"


class _Routers(NatRouters):
    """Routers that give the connections of a peer that advertises `FALSE_ADDRESS` the source address `CLIENT`."""

    def observed_ip(self, peer: SimPeer, by: SimPeer) -> str:
        return CLIENT if peer.address[0] == FALSE_ADDRESS else super().observed_ip(peer, by)


class RouteAccessTests(SynchronousTestCase):
    """Each test builds one route, for the client and for a bystander, whom no rule may affect."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.world: Any = self.network.world
        self.world.relays_across_cuts = True
        self.world.routers = _Routers()
        self.zones: dict[str, int] = {}
        """A host in a zone can dial only that zone and the adjacent ones."""
        self.world.dial = partial(self.dial, self.world.dial)
        self.hub = self.add("30.0.0.1")

    def dial(self, connect: Callable[[SimPeer, Dial], None], peer: SimPeer, action: Dial) -> None:
        source = self.world.routers.public_ips.get(peer, peer.address[0])
        if abs(self.zones.get(source, 0) - self.zones.get(action.host, 0)) > 1:
            self.world.callLater(0.01, peer.do, partial(peer.core.dial_failed, action.dial))
        else:
            connect(peer, action)

    def add(self, host: str, is_behind_nat: bool = False, through: Node | None = None) -> Node:
        add = self.world.add
        self.world.add = partial(add, home=host) if is_behind_nat else partial(add, address=(host, 5050))
        node = self.network.node(join=[through] if through else [])
        self.world.add = add
        self.network.advance(3)
        return node

    def add_server_beyond(self, relays: int) -> Node:
        """Add a server that the clients reach only through a chain of `relays` peers, starting with the hub."""
        last = self.hub
        self.zones = {CLIENT: -1, FALSE_ADDRESS: -1, BYSTANDER: -1, SERVER: relays}
        for zone in range(1, relays):
            self.zones[f"31.0.0.{zone}"] = zone
            last = self.add(f"31.0.0.{zone}", through=last)
        return self.add(SERVER, through=last)

    def rules(self, server: Node, client: Node) -> dict[str, Callable[[], object]]:
        shell: Any = server.shell
        others = [peer.peer for peer in self.world.peers if peer.peer != client.id]

        def ban(subject: str) -> None:
            shell.do(lambda now: shell.core.set_bans({subject: now + 3600}, now))

        return {
            "denied id": partial(shell.admit, AccessRules(deny=PeerList.of([client.id]))),
            "denied range": partial(shell.admit, AccessRules(deny=PeerList.of(ranges=[CLIENT_RANGE]))),
            "allow list": partial(shell.admit, AccessRules(allow=PeerList.of(others))),
            "banned id": partial(ban, client.id),
            "banned address": partial(ban, CLIENT),
        }

    def lift_rules(self, server: Node) -> None:
        shell: Any = server.shell
        shell.admit(AccessRules())
        shell.do(lambda now: shell.core.set_bans({}, now))

    def succeeds(self, call: Callable[[], Any]) -> bool:
        try:
            self.network.result(call())
        except P2PError:
            return False
        return True

    def gets_piece_link(self, node: Node, server: Node) -> bool:
        """Return whether the server takes over a piece link from `node`. It stays open until the next call."""
        shell: Any = node.shell
        handed = server.shell.handed  # type: ignore[attr-defined]
        for link in [link for link in shell.core.links.by_id.values() if link.purpose is LinkPurpose.PIECES]:
            shell.do(partial(shell.core.link_fault, link.id, Reason.CLOSED))
        handed.clear()
        shell.do(lambda now: shell.core._run_turn(now, shell.core.transfers.dial, server.id, LinkPurpose.PIECES))
        self.network.advance(6)
        return any(each.link and each.peer == node.id for each in handed)

    def check(self, server: Node, client: Node, bystander: Node, has_piece_links: bool, is_honest: bool = True) -> None:
        """Check that each rule stops all uses of the server by the client, also those that were under way.

        Groups and polls have only the address in the client's record, so they are checked only if that `is_honest`.
        """
        groups = {}
        for node in (server, bystander, client) if is_honest else ():
            groups[node] = node.group("room")
            groups[node].on_direct(lambda request: 1)
            groups[node].startService()
            self.network.advance(5)
            self.network.result(groups[node].join_network())
        server.on_direct(lambda request: 1)

        def uses(node: Node) -> set[str]:
            file = self.network.result(server.share(f"{self.world.now}".encode() * 1_000, "file"))
            works = {
                "request": self.succeeds(lambda: node.ask(server.id, 0, timeout=10)),
                "file": self.succeeds(lambda: node.fetch(file, timeout=10)),
                "group": is_honest and self.succeeds(lambda: groups[node].ask(server.id, 0, timeout=10)),
                "poll": is_honest and server.id in self.network.result(node.ask_all(0)),
                "group poll": is_honest and server.id in self.network.result(groups[node].ask_all(0)),
                "piece link": has_piece_links and self.gets_piece_link(node, server),
            }
            return {use for use in works if works[use]}

        expected = {"request", "file", *["group", "poll", "group poll"] * is_honest, *["piece link"] * has_piece_links}
        for name, apply in self.rules(server, client).items():
            self.network.advance(45)
            self.assertEqual(uses(client), expected, f"before: {name}")
            apply()
            self.network.advance(1)
            transfers = server.shell.core.transfers._open.values()
            self.assertNotIn(client.id, [link.peer for link in transfers], f"piece links and trunks: {name}")
            self.assertEqual(uses(client), set(), name)
            self.assertEqual(uses(bystander), expected, f"bystander: {name}")
            self.lift_rules(server)

    def test_direct_link(self) -> None:
        self.check(self.add(SERVER), self.add(CLIENT), self.add(BYSTANDER), has_piece_links=True)

    def test_direct_link_or_path_from_behind_nat(self) -> None:
        self.check(self.add(SERVER), self.add(CLIENT, True), self.add(BYSTANDER, True), has_piece_links=True)

    def test_hole_punch(self) -> None:
        self.check(self.add(SERVER, True), self.add(CLIENT, True), self.add(BYSTANDER, True), has_piece_links=True)
        self.assertTrue(self.world.peers[1].core.turn.counts["punched"])

    def test_relayed_messages_and_circuits(self) -> None:
        self.world.routers.usual = NatPortPolicy.DRAWS
        self.check(self.add(SERVER, True), self.add(CLIENT, True), self.add(BYSTANDER, True), has_piece_links=True)
        self.assertTrue(self.world.peers[0].core.turn.counts["relays"])

    def test_path_with_one_relay_and_request_trunk(self) -> None:
        server = self.add_server_beyond(1)
        self.check(server, self.add(CLIENT, True), self.add(BYSTANDER, True), has_piece_links=False)

    def test_path_with_three_relays_and_request_trunk(self) -> None:
        server = self.add_server_beyond(3)
        self.check(server, self.add(CLIENT, True), self.add(BYSTANDER, True), has_piece_links=False)

    def test_path_from_a_client_that_advertises_a_false_address(self) -> None:
        server = self.add_server_beyond(2)
        self.check(server, self.add(FALSE_ADDRESS), self.add(BYSTANDER), has_piece_links=False, is_honest=False)

    def test_relay_of_a_client_that_advertises_a_false_address(self) -> None:
        self.zones = {SERVER: 1, FALSE_ADDRESS: -1}
        server = self.add(SERVER, True)
        self.check(server, self.add(FALSE_ADDRESS), self.add(BYSTANDER), has_piece_links=True, is_honest=False)
