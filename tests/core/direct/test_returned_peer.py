"""A peer is reachable as soon as the caller has its new record, whatever failed while it was away."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.direct.test_request_client import RequestClientCase, rpc_puppet
from tests.core.natpuppet import NATPuppet
from tests.core.puppet import Puppet
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Reason, RequestFault
from twisted_p2p.core.config import LAN
from twisted_p2p.core.files.piece_link_frame import Pieces
from twisted_p2p.core.links.dial_limits import BACKOFF_RESET_BURST
from twisted_p2p.sim.world import World

NEW_ADDRESS = "10.9.9.9", 5050


class ReturnedPeerTests(RequestClientCase):
    def announce(self, *records: wire.Record) -> None:
        introducer = self.stage.meet(Puppet(0x70))
        introducer.send(*map(wire.JoinedInNetwork, records))
        introducer.close()

    def dials_to(self, address: tuple[str, int]) -> list[Dial]:
        return [dial for dial in self.stage.take_dials() if (dial.host, dial.port) == address]

    def dial_bob(self) -> Dial:
        """Send a request to Bob, and return the dial that it waits for."""
        self.know(self.bob)
        self.ask()
        [dial] = self.dials_to(self.bob.address)
        return dial

    def put_bob_in_backoff(self) -> None:
        self.stage.fail(self.dial_bob())
        self.ask()
        self.assertEqual((self.faults(), self.dials_to(self.bob.address)), ([RequestFault.AWAY] * 2, []))

    def answer_dial(self, puppet: Puppet, address: tuple[str, int], kind: type) -> list[wire.Frame]:
        """Accept the only dial to `address` as the restarted puppet, and return the frames of one kind."""
        [dial] = self.dials_to(address)
        line = self.stage.connect(puppet, dial)
        line.shake_hands(life=2)
        self.assertEqual(self.faults(), [])
        return line.take_kind(kind)

    def test_new_record_ends_the_backoff(self) -> None:
        self.put_bob_in_backoff()
        self.announce(self.bob.record(2))
        self.ask()
        self.assertEqual(len(self.answer_dial(self.bob, self.bob.address, wire.Ask)), 1)

    def test_new_peer_at_the_same_address_ends_the_backoff(self) -> None:
        self.put_bob_in_backoff()
        successor = rpc_puppet(0x20)
        successor.address = self.bob.address
        self.know(successor)
        self.ask(peer=successor.peer)
        self.assertEqual(len(self.answer_dial(successor, self.bob.address, wire.Ask)), 1)

    def test_returned_peer_can_be_dialled_for_pieces(self) -> None:
        self.stage.core.transfers.is_supported = True
        self.put_bob_in_backoff()
        self.announce(self.bob.record(2))
        self.stage.perform(self.stage.core.carry(self.bob.peer, False, self.stage.now))
        self.assertEqual(self.answer_dial(self.bob, self.bob.address, Pieces), [Pieces(False)])

    def test_returned_relay_carries_requests(self) -> None:
        self.put_bob_in_backoff()
        hidden = NATPuppet(0x20, self.bob.peer)
        self.announce(hidden.record(), self.bob.record(2))
        self.ask(peer=hidden.peer)
        self.assertEqual(len(self.answer_dial(self.bob, self.bob.address, wire.Letter)), 1)

    def test_dial_from_before_the_return_is_repeated_if_it_fails(self) -> None:
        dial = self.dial_bob()
        self.announce(self.bob.record(2))
        self.stage.fail(dial)
        self.assertEqual(len(self.answer_dial(self.bob, self.bob.address, wire.Ask)), 1)

    def test_request_follows_a_peer_that_moves_during_the_dial(self) -> None:
        dial = self.dial_bob()
        self.announce(self.bob.record(2, address=NEW_ADDRESS))
        self.stage.fail(dial)
        self.assertEqual(len(self.answer_dial(self.bob, NEW_ADDRESS, wire.Ask)), 1)

    def test_link_to_the_previous_address_is_avoided(self) -> None:
        old = self.stage.befriend(self.bob)
        self.bob.address = NEW_ADDRESS
        self.announce(self.bob.record(2))
        self.ask()
        self.assertEqual((len(self.answer_dial(self.bob, NEW_ADDRESS, wire.Ask)), self.asks(old)), (1, []))

    def test_link_to_the_previous_address_is_used_if_the_dial_fails(self) -> None:
        for reason in (Reason.UNREACHABLE, Reason.NO_RESOURCES):
            self.setUp()
            old = self.stage.befriend(self.bob)
            self.announce(self.bob.record(2, address=NEW_ADDRESS))
            self.ask()
            self.stage.fail(*self.dials_to(NEW_ADDRESS), reason)
            self.assertEqual((len(self.asks(old)), self.faults(), self.dials_to(NEW_ADDRESS)), (1, [], []))

    def test_stream_of_new_records_causes_few_dials(self) -> None:
        """The address is on this machine, where the limit for each address range does not apply."""
        address, dials, seconds = ("127.0.0.1", 9), list[Dial](), 120
        neighbour, count = self.stage.befriend(Puppet(0x60)), 0
        for number in range(2 * seconds):
            forged = rpc_puppet(0x20)
            forged.signer.peer = forged.peer = f"{number % 40 + 1:08x}" * 8
            neighbour.send(wire.JoinedInNetwork(forged.record(number + 1, address=address)))
            for dial in dials:
                self.stage.fail(dial)
            self.ask(peer=forged.peer)
            self.stage.pass_time(0.5)
            dials = self.dials_to(address)
            count += len(dials)
        steps_before_maximum = 5
        self.assertGreater(count, BACKOFF_RESET_BURST)
        self.assertLessEqual(count, BACKOFF_RESET_BURST + steps_before_maximum + 2 * seconds / LAN.redial_max)

    def test_link_that_is_newer_than_the_record_in_the_directory_is_used(self) -> None:
        self.know(self.bob)
        self.bob.address = NEW_ADDRESS
        line = self.stage.connect(self.bob)
        line.shake_hands(baseline=False, life=2)
        self.ask()
        self.assertEqual((len(self.asks(line)), self.stage.take_dials()), (1, []))


class SimulatedReturnTests(SynchronousTestCase):
    """A caller behind NAT, which the returning peer cannot dial, keeps sending while that peer is down."""

    def check_return(self, downtime: int, is_graceful: bool = False) -> None:
        world = World(1)
        world.genesis(address=("30.0.0.1", 5050))
        *_, server = [world.newcomer(address=(f"30.{number}.0.1", 5050)) for number in range(1, 4)]
        caller = world.newcomer(address=("192.168.1.2", 5050), home="20.1.1.1")
        server.on_asked = lambda asked: server.run(
            lambda core, now: core.answer(asked.peer, asked.number, b"1", "", now)
        )
        world.run(10)
        if is_graceful:
            server.leave()
            world.run(1)
        server.kill()
        for _ in range(2 * downtime):
            caller.ask(server.peer, 5)
            world.run(0.5)
        server.restart()
        started, entries = server.core.membership.own.incarnation, caller.core.membership.entries
        self.assertTrue(world.run_until(lambda: entries[server.peer].record.incarnation >= started, 10))
        caller.ask(server.peer, 5)
        world.run(0.5)
        self.assertEqual([outcome.fault for outcome in caller.request_results[2 * downtime + 1]], [None])

    def test_restart_before_the_failure_is_declared(self) -> None:
        self.check_return(1)

    def test_restart_after_the_failure_is_declared(self) -> None:
        self.check_return(33)

    def test_restart_after_leaving(self) -> None:
        self.check_return(1, is_graceful=True)
