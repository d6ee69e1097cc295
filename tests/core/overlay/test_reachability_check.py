"""Tests for reachability detection and dial-backs."""

from itertools import pairwise

import attrs
import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.core.natpuppet import NATPuppet, befriend
from tests.core.puppet import OWN, Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Kind, Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import REACHABLE, Reachability, behind_nat, parse_reachability
from twisted_p2p.core.wire import NotReached

ROUTER, NEW_ROUTER = "203.0.113.7", "203.0.113.8"


def public(number: int) -> Puppet:
    """Return a puppet with a public address."""
    puppet = Puppet(number)
    puppet.address = (f"30.{number}.1.1", 5050)
    return puppet


class ReachCase(SynchronousTestCase):
    """Helpers for a peer on a private network, at 10.0.0.1."""

    def setUp(self) -> None:
        self.stage = Stage(attrs.evolve(LAN, active_drawn=0))
        self.stage.pass_time(LAN.outside_keep)

    @property
    def reachability(self) -> Reachability:
        """The reachability published in the local peer's record."""
        return parse_reachability(self.stage.core.membership.own.more)

    def told(self) -> list[tuple[Kind, str]]:
        """Return the reachability events that the application has received, with their addresses."""
        changes = [change for change in self.stage.changes if change.kind in (Kind.HIDDEN, Kind.REACHABLE)]
        return [(change.kind, change.ip_addr) for change in changes]

    def enter(self, puppet: Puppet, seen: str = "") -> Line:
        """Dial `puppet` and become its neighbour. `seen` is the address that it observes for the local peer."""
        self.stage.core.membership.merge([puppet.record()])
        self.stage.core.overlay.refill()
        self.stage.perform(self.stage.core.wake(self.stage.now))
        [dial] = [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == puppet.address]
        line = self.stage.connect(puppet, dial, host=puppet.address[0])
        [theirs] = [frame for frame in line.take_all() if isinstance(frame, wire.Hello)]
        line.send(msgspec.structs.replace(line.hello(), seen=seen))
        line.send(puppet.proof(OWN, theirs.nonce, line.nonce), wire.NodeConnAnswer(True))
        self.assertIn(puppet.peer, self.stage.core.overlay.active)
        return line


class LocalReachabilityTests(ReachCase):
    """The local peer detects whether it is publicly reachable."""

    def test_private_peer_that_dials_public_host_declares_nat_in_first_hello(self) -> None:
        """Its record lists the relay shortly afterwards."""
        relay = public(0x20)
        self.stage.core.membership.merge([relay.record()])
        self.stage.core.overlay.refill()
        self.stage.perform(self.stage.core.wake(self.stage.now))
        line = self.stage.connect(relay, self.stage.take_dials()[0], host=relay.address[0])
        [hello] = [frame for frame in line.take_all() if isinstance(frame, wire.Hello)]
        self.assertEqual(parse_reachability(hello.record.more), behind_nat())

        line.close()
        self.stage.pass_time(LAN.redial_max)
        self.enter(relay, ROUTER)
        self.stage.pass_time(1.1)
        self.assertEqual(self.reachability, behind_nat([relay.peer], ROUTER))
        self.stage.pass_time(5)
        self.assertEqual(self.told(), [(Kind.HIDDEN, ROUTER)])

    def test_peer_on_purely_private_network_stays_reachable(self) -> None:
        self.enter(Puppet(0x20), "10.0.0.1")
        self.stage.pass_time(60)
        self.assertEqual((self.reachability, self.told()), (REACHABLE, []))

    def test_failed_dial_back_is_reported_to_user_after_delay(self) -> None:
        relay = self.enter(Puppet(0x20))
        relay.send(NotReached())
        self.assertTrue(self.reachability.is_hidden)
        self.assertEqual(self.told(), [])
        self.stage.pass_time(6)
        self.assertEqual(self.told(), [(Kind.HIDDEN, "")])
        self.assertEqual([*self.stage.core.reach.failed_diallers], [Puppet(0x20).peer])

    def test_not_reached_is_ignored_from_inbound_peer_or_after_recent_inbound_link(self) -> None:
        guest = befriend(self.stage, Puppet(0x40), "10.0.1.64")
        guest.send(NotReached())
        self.assertEqual(self.reachability, REACHABLE)
        relay = self.enter(Puppet(0x20))
        relay.send(NotReached())
        self.assertEqual(self.reachability, REACHABLE)
        self.stage.pass_time(LAN.outside_keep + 1)
        relay.send(NotReached())
        self.assertTrue(self.reachability.is_hidden)

    def test_record_follows_relays_and_is_unchanged_without_any(self) -> None:
        relays = [public(number) for number in (0x20, 0x21, 0x22)]
        lines = [self.enter(relay, ROUTER) for relay in relays]
        self.stage.pass_time(5)
        self.assertEqual(self.reachability, behind_nat([relay.peer for relay in relays], ROUTER))
        lines[0].send(wire.Bye("done"))
        self.stage.pass_time(5)
        self.assertEqual(self.reachability, behind_nat([relay.peer for relay in relays[1:]], ROUTER))
        last = self.stage.core.membership.own
        for line in lines[1:]:
            line.send(wire.Bye("done"))
        self.stage.pass_time(5)
        self.assertEqual(self.stage.core.membership.own, last)

    def test_inbound_link_from_outside_publishes_observed_address(self) -> None:
        relay = public(0x20)
        self.enter(relay, ROUTER)
        self.stage.pass_time(6)
        for host, finds in (("10.0.0.9", False), ("30.5.1.1", True)):
            line = self.stage.connect(Puppet(0x50), host=host)
            line.send(msgspec.structs.replace(line.hello(baseline=False), seen=ROUTER))
            [theirs] = [frame for frame in line.take_all() if isinstance(frame, wire.Hello)]
            line.send(line.puppet.proof(OWN, theirs.nonce, line.nonce))
            self.assertEqual(self.reachability == REACHABLE, finds, host)
        own = self.stage.core.membership.own
        self.assertEqual((own.ip_addr, own.port), (ROUTER, 5050))
        self.assertEqual(self.told(), [(Kind.HIDDEN, ROUTER), (Kind.REACHABLE, ROUTER)])

    def test_port_mapping_is_published_at_once_but_counts_only_after_inbound_link(self) -> None:
        self.enter(public(0x20), ROUTER)
        self.stage.perform(self.stage.core.mapped((ROUTER, 6060), self.stage.now))
        own = self.stage.core.membership.own
        self.assertEqual((own.ip_addr, own.port, self.reachability.is_hidden), (ROUTER, 6060, True))
        self.stage.meet(Puppet(0x50), host="30.5.1.1")
        self.assertEqual(self.reachability, REACHABLE)
        self.stage.perform(self.stage.core.mapped(None, self.stage.now))
        own = self.stage.core.membership.own
        self.assertEqual((own.ip_addr, own.port, self.reachability.is_hidden), ("10.0.0.1", 5050, True))

    def map_port(self, address: tuple[str, int] | None) -> tuple[str, int, bool]:
        """Report a port mapping, and return the published host and port, and whether the peer counts as reachable."""
        self.stage.perform(self.stage.core.mapped(address, self.stage.now))
        return self.published()

    def published(self) -> tuple[str, int, bool]:
        own = self.stage.core.membership.own
        return own.ip_addr, own.port, not self.reachability.is_hidden

    def accept_from_outside(self, number: int, seen: str) -> None:
        """Accept a link from a public peer that has dialled the host `seen`."""
        line = self.stage.connect(Puppet(number), host="30.5.1.1")
        line.send(msgspec.structs.replace(line.hello(baseline=False), seen=seen))
        [theirs] = [frame for frame in line.take_all() if isinstance(frame, wire.Hello)]
        line.send(line.puppet.proof(OWN, theirs.nonce, line.nonce))

    def test_reachable_peer_publishes_and_reports_each_new_host_or_port_of_its_mapping(self) -> None:
        self.enter(public(0x20), ROUTER)
        self.map_port((ROUTER, 6060))
        self.accept_from_outside(0x50, ROUTER)
        for address in ((NEW_ROUTER, 6060), (NEW_ROUTER, 6061)):
            self.assertEqual(self.map_port(address), (*address, True))
        record = self.stage.core.membership.own
        self.accept_from_outside(0x51, NEW_ROUTER)
        self.assertEqual(self.stage.core.membership.own, record)
        self.assertEqual(self.told(), [(Kind.REACHABLE, host) for host in (ROUTER, NEW_ROUTER, NEW_ROUTER)])

    def test_changed_mapping_that_does_not_work_makes_the_peer_unreachable(self) -> None:
        relay = self.enter(public(0x20), ROUTER)
        self.accept_from_outside(0x50, ROUTER)
        self.map_port((ROUTER, 6061))
        relay.send(NotReached())
        self.assertEqual(self.published(), (ROUTER, 6061, False))

    def test_peer_on_a_lan_keeps_its_private_address_until_a_public_peer_uses_the_mapping(self) -> None:
        self.stage.meet(Puppet(0x40), host="10.0.1.64")
        self.assertEqual(self.map_port((ROUTER, 6060)), ("10.0.0.1", 5050, True))
        self.accept_from_outside(0x50, ROUTER)
        self.assertEqual(self.published(), (ROUTER, 6060, True))

    def test_advertised_name_follows_the_mapped_port_and_its_loss(self) -> None:
        self.stage.perform(self.stage.core.moved(("home.example", 5050), self.stage.now))
        self.assertEqual(self.map_port(("home.example", 6060)), ("home.example", 6060, True))
        self.assertEqual(self.map_port(None), ("home.example", 5050, False))

    def test_manually_forwarded_port_is_tested_again_when_the_public_address_changes(self) -> None:
        self.enter(public(0x20), ROUTER)
        self.accept_from_outside(0x50, ROUTER)
        self.enter(public(0x21), NEW_ROUTER)
        self.assertEqual(self.published(), (ROUTER, 5050, True), "a recent inbound link outweighs one observation")
        self.stage.pass_time(LAN.outside_keep + 1)
        self.enter(public(0x22), "2001:db8::7")
        self.assertEqual(self.published(), (ROUTER, 5050, True), "another address family shows no change")
        self.enter(public(0x23), NEW_ROUTER)
        self.assertEqual(self.published(), ("10.0.0.1", 5050, False))
        self.accept_from_outside(0x51, NEW_ROUTER)
        self.assertEqual(self.published(), (NEW_ROUTER, 5050, True))

    def test_new_local_address_is_published_immediately(self) -> None:
        for is_hidden in (False, True):
            if is_hidden:
                self.enter(public(0x20), ROUTER)
            self.stage.perform(self.stage.core.moved((f"10.7.0.{is_hidden:d}", 5050), self.stage.now))
            own = self.stage.core.membership.own
            self.assertEqual(
                (own.ip_addr, own.port, self.reachability.is_hidden), (f"10.7.0.{is_hidden:d}", 5050, is_hidden)
            )

    def test_unreachability_and_relays_survive_restart(self) -> None:
        relay = public(0x20)
        self.enter(relay, ROUTER)
        self.stage.pass_time(5)
        again = Stage(log=self.stage.log, now=self.stage.now + 5)
        self.assertEqual(parse_reachability(again.core.membership.own.more), behind_nat([relay.peer], ROUTER))

    def test_peer_behind_a_proxy_declares_nat_whatever_host_it_reaches(self) -> None:
        self.stage.core.links.screening.is_proxied = True
        self.enter(Puppet(0x20))
        self.assertTrue(self.reachability.is_hidden)

    def test_public_listen_address_stays_although_peers_observe_another_one(self) -> None:
        self.stage.perform(self.stage.core.moved((ROUTER, 5050), self.stage.now))
        self.enter(public(0x20), NEW_ROUTER)
        self.assertEqual(self.published(), (ROUTER, 5050, True))

    def test_mapped_address_stays_although_peers_observe_another_one(self) -> None:
        self.map_port((ROUTER, 6060))
        self.accept_from_outside(0x50, ROUTER)
        self.stage.pass_time(LAN.outside_keep + 1)
        self.enter(public(0x20), NEW_ROUTER)
        self.assertEqual(self.published(), (ROUTER, 6060, True))

    def test_record_follows_a_new_public_address_although_the_relay_is_the_same(self) -> None:
        relay = public(0x20)
        for router in (ROUTER, NEW_ROUTER):
            line = self.enter(relay, router)
            self.stage.pass_time(5)
            self.assertEqual(self.reachability, behind_nat([relay.peer], router))
            line.send(wire.Bye("done"))

    def test_peer_behind_nat_suggests_another_dialled_address_only_if_it_is_public(self) -> None:
        self.enter(public(0x20), ROUTER)
        for dialled, suggested in (("10.0.0.7", 6060), None), ((ROUTER, 6060), (ROUTER, 6060)):
            line = self.stage.connect(Puppet(0x50), host="10.0.0.9")
            line.send(msgspec.structs.replace(line.hello(baseline=False), dialled=dialled))
            [theirs] = line.take_kind(wire.Hello)
            line.send(line.puppet.proof(OWN, theirs.nonce, line.nonce))
            self.assertEqual(self.stage.core.reach.other_address, suggested)

    def test_previous_public_address_is_not_suggested_after_the_mapping_has_changed(self) -> None:
        def dial_previous_address() -> None:
            line = self.stage.connect(Puppet(0x50), host="10.0.0.9")
            line.send(msgspec.structs.replace(line.hello(baseline=False), dialled=(ROUTER, 6060)))
            [theirs] = line.take_kind(wire.Hello)
            line.send(line.puppet.proof(OWN, theirs.nonce, line.nonce))

        self.enter(public(0x20), ROUTER)
        dial_previous_address()
        self.assertEqual(self.stage.core.reach.other_address, (ROUTER, 6060))
        for address in (ROUTER, 6060), ("31.7.7.7", 6060):
            self.stage.perform(self.stage.core.mapped(address, self.stage.now))
        self.assertIsNone(self.stage.core.reach.other_address)
        dial_previous_address()
        self.assertIsNone(self.stage.core.reach.other_address)

    def test_record_is_not_renewed_for_a_neighbour_that_is_no_relay(self) -> None:
        self.enter(public(0x20), ROUTER)
        self.stage.pass_time(5)
        record = self.stage.core.membership.own
        befriend(self.stage, NATPuppet(0x41), "10.0.0.9")
        self.stage.pass_time(5)
        self.assertEqual(self.stage.core.membership.own, record)

    def test_unreachability_that_ends_before_it_is_reported_causes_no_event(self) -> None:
        self.enter(public(0x20), ROUTER)
        self.accept_from_outside(0x50, ROUTER)
        self.stage.pass_time(6)
        self.assertEqual((self.published(), self.told()), ((ROUTER, 5050, True), []))

    def test_peer_that_advertises_a_host_name_does_not_declare_nat_when_it_dials_a_public_host(self) -> None:
        self.stage.perform(self.stage.core.moved(("home.example", 5050), self.stage.now))
        self.enter(public(0x20), ROUTER)
        self.assertEqual(self.published(), ("home.example", 5050, True))


class DialBackTests(ReachCase):
    """The local peer tests its neighbours' reachability by dialling them back."""

    def add_inbound_neighbour(self) -> tuple[Line, Dial]:
        """Add an inbound neighbour on the LAN, and return its link and the dial-back."""
        line = befriend(self.stage, Puppet(0x40), "10.0.1.64")
        self.assertEqual(self.stage.take_dials(), [])
        self.stage.pass_time(12)
        [dial] = [dial for dial in self.stage.take_dials() if dial.host == "10.0.1.64"]
        return line, dial

    def test_successful_dial_back_is_closed_without_notice(self) -> None:
        line, dial = self.add_inbound_neighbour()
        back = self.stage.connect(line.puppet, dial, host="10.0.1.64")
        back.shake_hands()
        self.assertEqual(back.take(), [wire.Bye("done")])
        self.stage.pass_time(60)
        self.assertEqual(line.take_kind(NotReached), [])

    def test_failed_dial_back_is_reported_once_and_retried_within_a_minute(self) -> None:
        line, dial = self.add_inbound_neighbour()
        times = list[float]()
        for _ in range(1500):
            if dial is not None:
                times.append(self.stage.now)
                self.stage.fail(dial)
            self.stage.pass_time(0.1)
            dial = next((dial for dial in self.stage.take_dials() if dial.host == "10.0.1.64"), None)
        self.assertEqual(line.take_kind(NotReached), [NotReached()])
        self.assertEqual(self.stage.core.detection.suspicions, {})
        pauses = [after - before for before, after in pairwise(times)]
        self.assertGreater(len(pauses), 4)
        self.assertLess(max(pauses), 60)

    def test_abandoned_link_switch_leaves_no_dial_back_state(self) -> None:
        line, dial = self.add_inbound_neighbour()
        self.stage.fail(dial)
        line.send(wire.Bye("replaced"))
        self.stage.pass_time(60)
        self.assertEqual(self.stage.core.reach._dial_backs, {})

    def test_dial_back_that_fails_locally_is_not_reported(self) -> None:
        line, dial = self.add_inbound_neighbour()
        self.stage.fail(dial, Reason.NO_RESOURCES)
        self.assertEqual(line.take_kind(NotReached), [])

    def test_nat_peer_is_dialled_back_at_its_router_address(self) -> None:
        befriend(self.stage, NATPuppet(0x41), "20.65.1.1")
        self.assertEqual([(dial.host, dial.port) for dial in self.stage.take_dials()], [("20.65.1.1", 5050)])

    def test_neighbour_from_loopback_is_dialled_back_because_it_may_use_a_tunnel(self) -> None:
        line = befriend(self.stage, Puppet(0x40), "127.0.0.1")
        self.assertEqual(self.stage.take_dials(), [])
        self.stage.pass_time(12)
        [dial] = self.stage.take_dials()
        self.stage.fail(dial)
        self.assertEqual(line.take_kind(NotReached), [NotReached()])

    def test_dial_back_that_reaches_another_peer_has_failed(self) -> None:
        line, dial = self.add_inbound_neighbour()
        self.stage.connect(Puppet(0x41), dial, host="127.0.0.1").shake_hands()
        self.assertEqual(line.take_kind(NotReached), [NotReached()])
        self.assertEqual(self.stage.core.detection.suspicions, {})

    def dialled(self, seconds: float = 0.0) -> list[tuple[str, int]]:
        """Return the addresses that have been dialled after `seconds`."""
        self.stage.pass_time(seconds)
        return [(dial.host, dial.port) for dial in self.stage.take_dials()]

    def test_neighbour_from_the_internet_is_dialled_back_at_once(self) -> None:
        puppet = public(0x40)
        befriend(self.stage, puppet, puppet.address[0])
        self.assertEqual(self.dialled(), [puppet.address])

    def test_neighbour_from_another_private_host_is_dialled_back_at_its_advertised_address(self) -> None:
        puppet = Puppet(0x40)
        befriend(self.stage, puppet, "10.0.9.9")
        self.assertEqual(self.dialled(12), [puppet.address])

    def test_neighbour_that_was_dialled_successfully_before_is_not_dialled_back(self) -> None:
        puppet = Puppet(0x40)
        self.enter(puppet).send(wire.Bye("done"))
        befriend(self.stage, puppet, puppet.address[0])
        self.assertEqual(self.dialled(12), [])

    def test_new_port_of_a_relay_client_is_dialled_back_without_the_backoff(self) -> None:
        client = NATPuppet(0x41, OWN)
        line = befriend(self.stage, client, client.router)
        for _ in range(4):
            while not self.stage.dials:
                self.stage.pass_time(1)
            self.stage.fail(*self.stage.take_dials())
        line.send(wire.JoinedInNetwork(client.record(2, address=(client.router, 6060))))
        self.assertEqual(self.dialled(7), [(client.router, 6060)])
