"""Tests for ranges of ports, to listen on and to join through."""

import errno
import os

from twisted.internet.error import CannotListenError
from twisted.internet.testing import MemoryReactor
from twisted.trial.unittest import SynchronousTestCase

from tests.run.test_options import parsed
from twisted_p2p import WORKERS, BadAddress, CannotListen
from twisted_p2p.core.address_parsing import read_contacts, read_seeds
from twisted_p2p.net.listen_address import listen_in_range
from twisted_p2p.settings import Settings


class BusyReactor(MemoryReactor):
    """Port 1 is in use, and another process wins the race for port 2."""

    def listenTCP(self, port, factory, backlog=50, interface=""):
        in_use = OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        if port <= 2:
            raise in_use if port == 2 else CannotListenError(interface, port, in_use)
        return super().listenTCP(port, factory, backlog, interface)


class PortRangeTests(SynchronousTestCase):
    def test_first_free_port_is_used(self):
        self.assertEqual(listen_in_range(BusyReactor(), range(1, 9), "127.0.0.1", None, False).getHost().port, 3)

    def test_full_range_is_an_error(self):
        error = self.assertRaises(CannotListen, listen_in_range, BusyReactor(), range(1, 3), "127.0.0.1", None, False)
        self.assertIn("ports 1-2: all are in use", str(error))

    def test_every_notation_gives_the_same_ports(self):
        self.assertEqual(Settings(port="7-8").port, range(7, 9))
        expected = [("::1", 7), ("::1", 8)]
        for value in "[::1]:7-8", ["[::1]:7-8"], ("::1", range(7, 9)), [("::1", "7-8")]:
            self.assertEqual(read_contacts(value), expected)
        self.assertEqual([read_seeds("[::1]:7-8"), read_seeds("::1", range(7, 9))], [expected] * 2)

    def test_invalid_ranges_are_refused(self):
        for ports in "8-7", "0-5", "1-257", "65535-65536", "1-", range(0), range(1, 9, 2), range(10**30):
            self.assertRaises(BadAddress, Settings, port=ports)
            self.assertRaises(BadAddress, read_contacts, [("a", ports)])
        for text in "::1:7-8", ":7-8":
            self.assertRaises(BadAddress, read_contacts, text)

    def test_command_line_takes_ranges_and_shares_no_data_directory(self):
        options = parsed("--genesis", "--port", "7-8", "--join", "a:7-8", "--profile", "workers")
        self.assertEqual((options["port"], options["join"]), (range(7, 9), [("a", 7), ("a", 8)]))
        self.assertEqual((options["data-dir"], options.saved.options["join"]), (None, ["a:7-8"]))
        self.assertEqual(options.protocol, WORKERS)
