"""Extends the timeouts for distant peers, so that their links survive a fade: a short outage of a mobile line.

A fade looks like a dead host until it ends, so waiting delays the failover. Peers in a LAN are spared that cost.

A probe or request that dials a distant peer's proven address waits 16.5 s, which also delays a failure claim. A dialler
extends the handshake timeout by three times the duration of its dial, if that exceeds 15 ms. On Linux, TCP's own round
trip also counts for a peer's advertised private address, so that a busy peer in a LAN does not seem distant.
"""

import attrs

from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.core.config import LAN, WAN, Config
from twisted_p2p.core.ip_ranges import is_public, is_this_machine
from twisted_p2p.core.links.link_state import Link

MAX_LAN_RTT = 0.015
"""A peer is distant if even its shortest round trip takes more seconds. A guess: above Wi-Fi, and below LTE."""
_DIAL_SHARE = 0.75
"""A dial's share of `fade_timeout`. By default, it covers the SYN that TCP retransmits after 1 + 2 + 4 + 8 seconds."""
_HANDSHAKE_ROUND_TRIPS = 3
"""TLS and the HELLOs take one round trip each, and the third allows for a retransmission."""
_LOOKUP_ROUND_TRIPS = 4
"""A request on a new link takes this many round trips."""


def _is_local(link: Link) -> bool:
    """Return whether a link ends in this machine or its LAN, however slowly the remote process responds.

    TCP measures only the way to the first proxy, so its round trip counts only for the peer's own private address.
    """
    if 0 < link.timing.tcp_rtt <= MAX_LAN_RTT and link.record is not None and link.record.ip_addr == link.host:
        return not is_public(link.host)
    return bool(link.host) and is_this_machine(link.host)


@attrs.define(eq=False, repr=False)
class FadeTolerance:
    """The distances of the peers that have had a link, and the timeouts that follow from them.

    Attributes:
        silent: The peer of each link that is open only because its ping timeout was extended, by link id.
        main: In a group, the instance of the main network, which pings far more often.
    """

    config: Config
    silent: dict[int, str] = attrs.field(factory=dict)
    main: FadeTolerance | None = None
    _least_rtts: dict[str, float] = attrs.field(factory=dict)

    def measure(self, link: Link, now: float) -> None:
        """Record the distance of a link that has opened or received a PONG. The handshake gives a first estimate."""
        rtt = 0.0 if _is_local(link) else link.timing.least_rtt
        if rtt is None:
            rtt = self._least_rtts.get(link.peer, (now - link.since) / 2)
        put_bounded(self._least_rtts, link.peer, rtt, self.config.max_peers)

    def on_moved(self) -> None:
        """Forget all distances. After a change of the local address, a silent link is dead rather than fading."""
        self._least_rtts.clear()

    def silent_peers(self) -> set[str]:
        """Return the peers that are either fading or dead."""
        return {*self.silent.values(), *(self.main.silent.values() if self.main else ())}

    def silence_timeout(self, peer: str) -> float:
        """Return the seconds for which a peer may be silent despite a shorter timeout; 0 in a LAN."""
        return self._limit("ping_timeout") if self._is_distant(peer) else 0.0

    def dial_timeout(self, peer: str) -> float:
        """Return the timeout for dialling a live peer at an address that has worked before."""
        limit = min(self.silence_timeout(peer), self._limit("dial_timeout"), self._limit("suspicion_timeout"))
        return max(self.config.dial_timeout, _DIAL_SHARE * limit)

    def handshake_timeout(self, rtt: float) -> float:
        """Return the timeout for the handshake of a connection that took `rtt` seconds to establish."""
        usual, extra = self.config.handshake_timeout, _HANDSHAKE_ROUND_TRIPS * rtt if rtt > MAX_LAN_RTT else 0.0
        return max(usual, min(usual + extra, self._limit("handshake_timeout")))

    def lookup_timeout(self, link: Link) -> float:
        """Return the least timeout for an internal request or poll that may cross this link; 0 in a LAN."""
        rtt = link.timing.rtt if link.timing.least_rtt is not None else self._least_rtts.get(link.peer, 0.0)
        return min(_LOOKUP_ROUND_TRIPS * rtt, self.config.fade_timeout) if self._is_distant(link.peer) else 0.0

    def distance(self, peer: str) -> float:
        """Return the shortest round trip to a peer in seconds; 0 if it is unknown, or the peer is in the LAN."""
        return (self.main or self)._least_rtts.get(peer, 0.0)

    def _is_distant(self, peer: str) -> bool:
        return self.distance(peer) > MAX_LAN_RTT

    def _limit(self, setting: str) -> float:
        """Return `fade_timeout`, or 0 if the user has changed only `setting`, which must then keep its meaning."""
        config = self.config
        for profile in (LAN, WAN):
            if config.fade_timeout == profile.fade_timeout and getattr(config, setting) != getattr(profile, setting):
                return 0.0
        return config.fade_timeout
