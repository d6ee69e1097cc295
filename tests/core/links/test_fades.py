"""Tests which peers count as distant, and the timeouts that they get."""

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet
from twisted_p2p.core.config import LAN
from twisted_p2p.core.links.fades import FadeTolerance
from twisted_p2p.core.links.link_state import DialAttempt, Link, LinkPurpose


class FadeToleranceTests(SynchronousTestCase):
    def test_slow_peer_is_near_only_if_tcp_reaches_its_own_private_address_quickly(self) -> None:
        for host, advertised, tcp_rtt, timeout in (
            ("10.0.0.2", "10.0.0.2", 0.001, 0),
            ("127.0.0.1", "10.0.0.2", 0.0, 0),
            ("10.0.0.2", "10.0.0.2", 0.0, 22),
            ("10.0.0.2", "10.0.0.2", 0.04, 22),
            ("172.17.0.1", "10.0.0.2", 0.001, 22),
            ("20.0.0.2", "20.0.0.2", 0.001, 22),
            ("", "10.0.0.2", 0.0, 22),
        ):
            fades, link = FadeTolerance(LAN), Link(1, DialAttempt(LinkPurpose.INBOUND, ("", 0)), host, peer="a")
            link.record, link.timing.tcp_rtt = replace(Puppet(0x20).record(), ip_addr=advertised), tcp_rtt
            for link.timing.least_rtt in None, 0.1:
                fades.measure(link, link.since + 0.2)
                self.assertEqual(fades.silence_timeout("a"), timeout, (host, tcp_rtt))

    def test_handshake_timeout_grows_with_the_dial_up_to_the_fade_timeout(self) -> None:
        timeouts = [FadeTolerance(LAN).handshake_timeout(rtt) for rtt in (0.01, 2, 60)]
        self.assertEqual(timeouts, [LAN.handshake_timeout, LAN.handshake_timeout + 6, LAN.fade_timeout])

    def test_group_also_avoids_the_silent_peers_of_the_main_network(self) -> None:
        main = FadeTolerance(LAN, silent={1: "a"})
        self.assertEqual(FadeTolerance(LAN, silent={1: "b"}, main=main).silent_peers(), {"a", "b"})
