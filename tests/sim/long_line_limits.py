"""The simulator closes a link for the same long lines as a socket, and the longest HELLO is not one of them."""

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.members.club import Club
from twisted_p2p import LAN
from twisted_p2p.core import wire
from twisted_p2p.core.actions import WriteLines
from twisted_p2p.core.directory.metadata import MAX_ABOUT_LENGTH
from twisted_p2p.core.interfaces import COPIED_KEY
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.testing import MemoryNetwork


def unknown_frame(size: int) -> bytes:
    return b'{"title":"#LATER"}'.ljust(size)


def refusals(peer: SimPeer) -> int:
    return sum(count for name, count in peer.core.turn.counts.items() if "too" in name and "long" in name)


class Padding:
    """Sends a line before or after the first frame with this title."""

    def __init__(self, title: bytes, size: int, offset: int) -> None:
        self.title, self.size, self.offset = title, size, offset

    def out(self, link: int, lines: list[bytes]) -> list[bytes]:
        at = next((number + self.offset for number, line in enumerate(lines) if self.title in line), None)
        return lines if at is None else [*lines[:at], unknown_frame(self.size), *lines[at:]]

    def into(self, link: int, lines: list[bytes]) -> list[bytes]:
        return lines


class LineLimitTests(SynchronousTestCase):
    def is_refused(self, padding: Padding, is_from_dialler: bool) -> bool:
        network = MemoryNetwork()
        network.node(), network.node()
        receiver, sender = network.world.peers[:: 1 if is_from_dialler else -1]
        sender.mask = padding
        network.advance(1)
        return refusals(receiver) > 0

    def test_line_before_the_handshake_is_limited_and_a_dialler_has_room_for_contacts(self) -> None:
        for is_from_dialler, limit in (True, LAN.hello_max), (False, LAN.hello_max + wire.CONTACTS_BYTES):
            found = [self.is_refused(Padding(b"#HELLO", size, 0), is_from_dialler) for size in (limit, limit + 1)]
            self.assertEqual(found, [False, True])

    def test_line_that_follows_the_handshake_in_one_write_may_be_longer(self) -> None:
        self.assertFalse(self.is_refused(Padding(b"#PROOF", 20_000, 1), is_from_dialler=True))

    def test_line_in_a_group_is_limited(self) -> None:
        network = MemoryNetwork()
        for node in network.node(), network.node():
            network.settle()
            (group := node.group("g")).startService()
            network.result(group.join_network())
        network.advance(1)
        world = network.world.groups["g"]
        sender, receiver = world.peers
        for size, expected in (LAN.line_max, 0), (LAN.line_max + 1, 1):
            world.write(sender, WriteLines(next(iter(sender.connections)), [unknown_frame(size)]))
            network.advance(2)
            self.assertEqual(refusals(receiver), expected)

    def test_line_with_messages_has_the_limit_of_a_long_line(self) -> None:
        for size, expected in (wire.LONG_LINE_MAX, 0), (wire.LONG_LINE_MAX + 1, 1):
            network = MemoryNetwork()
            network.node(), network.node()
            network.settle()
            receiver = network.world.peers[0]
            receiver.receive_within_limits(next(iter(receiver.connections)), [wire.LETTER_PREFIX.ljust(size)], size)
            self.assertEqual(refusals(receiver), expected)

    def test_restored_member_accepts_a_hello_with_contacts_that_have_full_metadata(self) -> None:
        club, sizes = Club(), list[int]()
        club.add("bob", *(f"member{number}" for number in range(5)))
        for node in club.nodes.values():
            node.set_about({"nick": "x" * (MAX_ABOUT_LENGTH - len("nick="))})
        club.run(2)
        club.kill("bob")
        disk = (bob := club.peers["bob"]).snapshot()
        disk.log.saved.values[COPIED_KEY] = 1
        bob.restore(disk)
        club.world.on_write = lambda action: sizes.extend(len(line) for line in action.lines if b"#HELLO" in line)
        club.restart("bob")
        club.run()
        self.assertGreater(max(sizes), LAN.hello_max)
        self.assertEqual(refusals(bob), 0)
        self.assertIn("bob", club.receivers("ann"))

    def test_longest_contacts_fit_their_allowance(self) -> None:
        record = wire.Record("f" * 64, wire.NUMBER_MAX, "alive", "h" * 253, 65_535, "f" * 128, "x" * wire.MORE_MAX)
        credentials = wire.Credentials(contacts=(record,) * wire.CONTACTS_MAX)
        self.assertLessEqual(len(msgspec.json.encode(credentials)), wire.CONTACTS_BYTES)
