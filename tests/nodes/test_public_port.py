"""A host keeps the public port that its members know, on a router that follows RFC 6886 and RFC 6887."""

import struct
from itertools import count, repeat
from pathlib import Path

from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.net.test_portmap import OWN, PUBLIC, ROUTER, Wire, pcp, pmp
from tests.run.test_nat_status import FakeNatNode
from twisted_p2p.net.nat.portmap import LIFETIME, MAX_RECLAIM_INTERVAL, PMP_ADDRESS
from twisted_p2p.nodes.port_mapping import MappingKeeper
from twisted_p2p.settings import Settings
from twisted_p2p.store.network_state import FILE_NAME, NetworkStateFile


class PublicPortTests(SynchronousTestCase):
    has_pcp, max_lifetime = True, LIFETIME

    def setUp(self):
        self.own, self.table, self.deletions, self.spare_ports = OWN, {}, 0, count(7000)
        self.wire = Wire(self.respond)
        self.wire.joinGroup = lambda group, interface: succeed(None)
        (folder := Path(self.mktemp())).mkdir()
        self.file = folder / FILE_NAME

    def respond(self, request):
        """Return an existing mapping whatever is suggested. `table` has each host's external port and its expiry."""
        if request == PMP_ADDRESS or (request[0] and not self.has_pcp):
            return pmp(request)
        if request[0]:
            lifetime, port = struct.unpack_from("!4xI34xH", request)
        else:
            port, lifetime = struct.unpack("!6xHI", request)
        lifetime = min(lifetime, self.max_lifetime)
        self.table = {host: entry for host, entry in self.table.items() if entry[1] > self.wire.seconds()}
        if not lifetime:
            self.assertEqual(port, 0)
            self.deletions += 1
        elif self.own in self.table:
            port = self.table[self.own][0]
        elif any(port == taken for taken, _ in self.table.values()):
            port = next(self.spare_ports)
        self.table[self.own] = port, self.wire.seconds() + lifetime
        if request[0]:
            return pcp(request, port, seconds=lifetime)
        return pmp(request, port)[:12] + struct.pack("!I", lifetime)

    def start(self, advertised_port=5050, **settings):
        self.node, stored = FakeNatNode(OWN, advertised_port), NetworkStateFile(self.file.parent)
        checked = Settings(interface="0.0.0.0", **settings)
        self.keeper = MappingKeeper(self.wire, self.node, checked, lambda: ROUTER[0], lambda _: self.own, stored)
        self.keeper.start()
        self.wait(1)

    def restart(self, **options):
        self.keeper.stop()
        self.start(**options)

    def wait(self, seconds):
        end = self.wire.seconds() + seconds
        while (due := min(call.getTime() for call in self.wire.getDelayedCalls())) <= end:
            self.wire.advance(due - self.wire.seconds())

    @property
    def announced(self):
        return [address[1] for address in self.node.opened if address is not None]

    def test_new_private_address_gets_a_substitute_with_a_warning_and_then_the_first_port(self):
        self.start()
        self.own = "192.168.7.50"
        self.wait(LIFETIME - 10)
        self.assertEqual((self.announced, self.keeper.report.is_substitute), ([5050, 7000], True))
        self.assertIn("substitute for port 5050", self.keeper.report.text)
        self.assertEqual(self.keeper.invitation_addresses([])[:2], [(PUBLIC, 7000), (PUBLIC, 5050)])
        self.wait(150)
        self.assertEqual((self.announced, self.table[self.own][0]), ([5050, 7000, 5050], 5050))
        self.assertEqual((self.keeper.report.is_substitute, self.keeper.advice), (False, ""))

    def test_lasting_substitute_keeps_its_port_and_is_rarely_deleted(self):
        self.start()
        self.table = {"printer": (5050, 1e9)}
        self.wait(3_600)
        self.deletions = 0
        self.wait(3_600)
        self.assertEqual((self.node.opened, self.table[OWN][0]), ([(PUBLIC, 5050), (PUBLIC, 7000)], 7000))
        self.assertIn(self.deletions, (4, 6))  # two in each attempt

    def test_port_that_is_free_after_months_is_regained_within_the_longest_interval(self):
        self.start()
        self.table, self.spare_ports = {"printer": (5050, 1e9)}, repeat(7000)
        for seconds in 60, 1e7:
            self.wire.advance(seconds)
            self.wait(1)
        del self.table["printer"]
        self.table[OWN] = 7000, 1e9
        self.wire.advance(MAX_RECLAIM_INTERVAL + 60)
        self.wait(1)
        self.assertEqual(self.announced, [5050, 7000, 5050])

    def test_replaced_mapping_is_renewed_within_the_granted_lifetime(self):
        self.max_lifetime = 30
        self.start()
        self.table = {"printer": (5050, 1e9)}
        self.wait(60)
        for _ in range(12):
            self.wait(10)
            self.assertGreater(self.table[OWN][1], self.wire.seconds())
        self.assertGreater(self.deletions, 0)

    def test_late_response_to_the_deletion_is_not_taken_for_the_new_mapping(self):
        def respond_twice(request):
            response = self.respond(request)
            self.wire.callLater(0.0015, self.wire._protocol.datagramReceived, response, ROUTER)
            return response

        self.start()
        self.table, self.wire.router = {"printer": (5050, 200)}, respond_twice
        self.wait(LIFETIME)
        self.assertEqual(self.node.opened, [(PUBLIC, 5050), (PUBLIC, 7000), (PUBLIC, 5050)])

    def test_first_port_is_requested_after_a_restart_even_if_it_was_not_the_preferred_one(self):
        self.table["printer"] = 5050, 10
        self.start()
        self.wait(60)
        self.restart()
        self.assertEqual((self.announced, self.keeper.report.is_substitute), ([7000], False))

    def test_new_port_or_advertised_address_discards_the_stored_port(self):
        self.start()
        for port, settings in (6000, {"port": 6000}), (6001, {"port": 6000, "advertise": "home.example:6001"}):
            self.restart(advertised_port=port, **settings)
            self.assertEqual((self.announced, self.keeper.report.is_substitute), ([port], False))

    def test_missing_or_damaged_port_is_replaced_and_the_other_state_is_kept(self):
        for field in "", ',"public_port":"x"', ',"public_port":{"port":70000,"options":"0"}', ',"public_port":[1]':
            self.file.write_text(f'{{"port":1234{field}}}', encoding="ascii")
            self.start(port=0)
            self.keeper.stop()
            state = NetworkStateFile(self.file.parent).state
            self.assertEqual((state.port, state.public_port), (1234, {"port": 5050, "options": "0"}))


class NatPmpPublicPortTests(PublicPortTests):
    has_pcp = False
