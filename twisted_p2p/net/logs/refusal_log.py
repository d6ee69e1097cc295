"""Logs, with a rate limit, the links that either end has refused to admit, and the refused polls."""

from twisted_p2p.core.actions import AdmissionRefused, RefusalReason
from twisted_p2p.core.bounded_dict import put_bounded
from twisted_p2p.core.invitation import GROUP_NETWORK_PREFIX
from twisted_p2p.net.logs.log_limits import BoundedLog

REPEAT_INTERVAL = 600.0
"""Seconds until the same peer or address is logged again for the same reason."""


_LOGGED_ONCE = RefusalReason.OTHER_NETWORK, RefusalReason.EXPECTS_ANOTHER, RefusalReason.NOT_SUCCESSOR
"""Two projects may share a machine or a LAN for good, and keep dialling each other."""
_MAX_LOGGED = 256


class RefusalLog:
    """Logs one line per refusal, up to the rate limit."""

    def __init__(self, network: str = "") -> None:
        self._group = network.removeprefix(GROUP_NETWORK_PREFIX) if network.startswith(GROUP_NETWORK_PREFIX) else ""
        self._log = BoundedLog("", "more links were refused for similar reasons.", REPEAT_INTERVAL, is_warning=True)
        self._logged: dict[object, None] = {}

    def record(self, refused: AdmissionRefused, now: float) -> None:
        """Log a refusal, unless it is a repetition or exceeds the rate limit."""
        peer, host = refused.peer or "an unidentified peer", refused.host or "an unknown address"
        key = refused.peer or refused.host, refused.why, refused.is_poll
        if key in self._logged:
            return
        if refused.why in _LOGGED_ONCE:
            put_bounded(self._logged, key, None, _MAX_LOGGED)
        text = "Refused a poll (ask_all, or a look-up) from {peer}" if refused.is_poll else "No link with {peer}"
        text += " in the group {group}: {why}." if self._group else " at {host}: {why}."
        if refused.why is RefusalReason.LIST_UNCHECKED:
            key = "", refused.why, False  # the cause is the same for all peers
            text = "Waiting in the group {group} (--group {group}): {why}." if self._group else "Waiting: {why}."
        self._log.emit(now, text, key, peer=peer, host=host, group=self._group, why=refused.why.value)
