"""A join, or one of its attempts, that has ended does not affect the next one."""

import msgspec

from tests.core.overlay.test_join import CONTACT, FRIEND, GENESIS, JoinCase
from tests.core.overlay.test_reachability_check import ROUTER, public
from tests.core.puppet import OWN, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Kind
from twisted_p2p.core.address_parsing import RangeAddress
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import behind_nat, parse_reachability
from twisted_p2p.core.links.link_state import Address, LinkPurpose

RANGE = RangeAddress("10.0.2.1", 5050), RangeAddress("10.0.2.1", 5051)


class JoinEndingTests(JoinCase):
    def join(self, *addresses: Address, genesis: bool = False) -> None:
        self.stage.perform(self.stage.core.join(addresses, self.stage.now, genesis))

    def test_leaving_peer_does_not_retry_its_join(self) -> None:
        self.stage.leave()
        self.stage.fail(self.dialled(GENESIS))
        self.assertEqual(self.retries(), [])

    def test_deadline_of_a_failed_attempt_starts_no_dial_beside_the_next_attempt(self) -> None:
        self.reach(GENESIS).close()
        self.stage.pass_time(2 * LAN.handshake_timeout + 1)
        self.assertEqual(len(self.dials(LinkPurpose.GENESIS)), 1)

    def test_backoff_of_an_ended_join_starts_no_dial_for_the_next_join(self) -> None:
        self.stage.fail(self.dialled(GENESIS))
        self.join(genesis=True)
        self.join(CONTACT.address)
        self.stage.pass_time(2 * LAN.retry_first)
        self.assertEqual(len(self.dials(LinkPurpose.GENESIS)), 1)

    def test_peer_may_create_a_network_once_the_admitting_member_is_gone(self) -> None:
        line = self.reach(GENESIS)
        self.join(genesis=True)
        self.assertFalse(self.ready)
        line.close()
        self.join(genesis=True)
        self.assertTrue(self.ready)

    def test_lone_genesis_that_joins_a_network_reports_ready_again(self) -> None:
        self.stage = Stage()
        self.stage.changes.clear()
        self.join(GENESIS.address)
        line = self.reach(GENESIS)
        line.send(wire.ResponseRandomNode(None))
        self.assertIsNone(self.stage.core.member_since)
        self.accept(line)
        self.assertEqual(self.stage.changes_of(Kind.READY), [(Kind.READY, OWN)])

    def test_withdrawn_join_leaves_no_peer_of_that_network_behind(self) -> None:
        line = self.reach(GENESIS)
        line.send(wire.ResponseRandomNode(None), wire.NodeConnAnswer(True))
        line.send(wire.NodesInNetwork([FRIEND.record()], streams=[], next=FRIEND.peer))
        self.stage.perform(self.stage.core.withdraw(GENESIS.address, self.stage.now))
        forgotten = [each.peer for each in self.stage.changes if getattr(each, "kind", None) is Kind.FORGOTTEN]
        self.assertCountEqual(forgotten, [GENESIS.peer, FRIEND.peer])
        replacement = Stage(joined=False, log=self.stage.log, now=self.stage.now)
        self.assertFalse(replacement.core.restart_state.has_met_peers)

    def test_first_record_of_a_peer_behind_nat_names_its_relay(self) -> None:
        self.stage, relay = Stage(joined=False), public(0x20)
        self.join(relay.address)
        line = self.stage.connect(relay, self.dialled(relay), host=relay.address[0])
        [hello] = line.take_kind(wire.Hello)
        line.send(msgspec.structs.replace(line.hello(), seen=ROUTER), relay.proof(OWN, hello.nonce, line.nonce))
        line.send(wire.ResponseRandomNode(None), wire.NodeConnAnswer(True))
        line.send(wire.NodesInNetwork([relay.record()], streams=[]))
        first = line.take_kind(wire.JoinedInNetwork)[0].record
        self.assertEqual(parse_reachability(first.more), behind_nat([relay.peer], ROUTER))


class PortRangeTests(JoinCase):
    addresses = RANGE

    def ports_after_backoff(self) -> list[int]:
        self.stage.pass_time(2 * LAN.retry_first)
        return sorted(dial.port for dial in self.dials(LinkPurpose.GENESIS))

    def test_range_is_dialled_again_after_all_its_ports_have_failed(self) -> None:
        for dial in self.stage.take_dials():
            self.stage.fail(dial)
        self.assertEqual(self.ports_after_backoff(), [5050, 5051])

    def test_restarted_member_does_not_wait_for_the_dial_to_a_withdrawn_port(self) -> None:
        first = Stage()
        first.befriend(FRIEND)
        stage = self.stage = Stage(joined=False, log=first.log, now=first.now + 1)
        stage.perform(stage.core.join(RANGE, stage.now))
        _, remaining = sorted(stage.take_dials(), key=lambda dial: dial.port)
        stage.perform(stage.core.withdraw(RANGE[0], stage.now))
        stage.fail(remaining)
        self.assertEqual(self.ports_after_backoff(), [5051])
