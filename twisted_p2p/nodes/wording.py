"""Makes text for users: messages of others without control characters, sizes and times, and why a join has failed."""

from __future__ import annotations

import time
import unicodedata
from collections.abc import Iterable, Sequence

from twisted_p2p.system import machine


def _marks() -> dict[int, str | None]:
    """What to show instead of each character that could control a terminal, or reorder its line."""
    dropped = [*range(0x20), *range(0x7F, 0xA0), 0x061C, 0x200E, 0x200F, *range(0x202A, 0x202F)]
    marks: dict[int, str | None] = dict.fromkeys([*dropped, *range(0x2066, 0x206A)])
    return marks | {ord("\t"): " ", ord("\n"): "⏎", 0x2028: "⏎", 0x2029: "⏎"}


_MARKS = _marks()


def readable(text: str) -> str:
    """Put text from the network on one line, without characters that could control a terminal or a log."""
    return text if text.isprintable() else text.translate(_MARKS)


def composed(text: str) -> str:
    """Convert a name to the form in which names are compared (Unicode Standard Annex 15, form C).

    Macs write é as two characters, an e and an accent. Keyboards write it as one. Both look the same.
    """
    return text if text.isascii() else unicodedata.normalize("NFC", text)


def is_same(name: str, other: str) -> bool:
    """Whether two names look the same to a reader."""
    return name == other or composed(name) == composed(other)


LONGEST = 4_000
"""How many characters of a message a terminal shows. A program that reads a pipe gets all of them."""


def shortened(text: str, longest: int | None = LONGEST) -> str:
    """Cut a long text, and say how much is missing. `longest` is the number of characters to keep; None: all."""
    if longest is None or len(text) <= longest:
        return text
    return f"{text[:longest]}… ({len(text) - longest:,} more characters)"


def clock_text(at: float, now: float | None = None) -> str:
    """The time of day, of seconds since 1970, with the date where that is another one than `now`."""
    try:
        then, today = time.localtime(at), time.localtime(at if now is None else now)
        return time.strftime("%H:%M:%S" if then[:3] == today[:3] else "%Y-%m-%d %H:%M:%S", then)
    except (OverflowError, ValueError, OSError):
        # A sender's clock may say anything.
        return "--:--:--"


def topic_text(topic: str) -> str:
    """The text before a message with this topic. A message without a topic has none."""
    return f"#{readable(topic)} " if topic else ""


_WHY = {
    "unreachable": "Nobody answers at {address}; is the genesis running?",
    "unknown-host": "Nobody has the name in {address}; check how it is written.",
    "no-name-server": "The name in {address} could not be looked up: no name server answers; is the network up?",
    "no-resources": f"This process can open no connection to {{address}}: too many are open{machine.FILES_LIMIT}.",
    "wrong-network": "The peer at {address} is not in the network {network}, but in another one; check the name.",
    "wrong-version": "The peer at {address} speaks another version of the protocol; update the older one.",
    "own-address": "{address} is this peer's own address, and nobody else's; give the address of another one.",
    "handshake-timeout": "{address} takes connections, but nothing comes back: another program listens there, the peer "
    "there is stopped, or the way loses large packets, as some VPNs do; check the port, or try a smaller MTU.",
    "bad-frame": "What answers at {address} does not speak as a peer does; is it the right port?",
    "closed": "What answers at {address} has hung up without a word: it is no peer, or it lets no connection from here "
    "in; check the port, and the --allow and --deny lists there.",
    "wrong-clock": "The clock of one of the two, this peer or the one at {address}, is wrong by more than a day.",
    "other-directory": "This peer or the one at {address} knows only a sample; use --max-known for both, or none.",
    "not-admitted": "The peer at {address} does not admit this one, or this one does not admit it; check "
    "--network-key-file, and the --allow and --deny lists of both.",
    "no-tls": "The peer at {address} and this one do not agree on encryption; use --plaintext for both, or for none.",
    "not-joined-yet": "The peer at {address} has not joined the network {network} itself yet.",
    "too-many-links": "The peer at {address} has no room for another connection.",
    "foreign-lan": "The peer at {address} is unknown, and one of the two is not on its trusted LAN; to merge their "
    "networks, use --join {address}.",
    "not-inviter": "The peer at {address} is not a member that the invitation names: it belongs to an unrelated "
    "network, or the inviter has restarted as a new peer. Ask for a new invitation, or use --join {address} to join "
    "that peer anyway.",
    "unverified-key": "The peer at {address} and this peer do not know each other, and one of them has a network key "
    "that is new to its data directory. A known member has to be reachable with that key first; for another network, "
    "use another --data-dir.",
}
_OUTDATED_INVITATION = (
    "The peer at {address} does not accept the invitation: the network key may have changed, so ask for a new "
    "invitation. Otherwise check the --allow and --deny lists of both peers."
)


_LET_IN = (
    "If it is the router of a home, the peer behind it needs --map-port or a forwarded port, or both of you join a "
    "peer that both can reach."
)
_MET = {
    "refused": "There is a machine at {host}, but no peer that others can reach at port {port}. If one runs there, it "
    "may be for that machine alone: start it with --lan, or in Python with Network(lan=True).",
    "silence": "Nothing answers at {address}: the machine is off, has another address by now, or a firewall there or "
    "a router drops connections to port {port}. Allow that port, or join through a peer that both can reach.",
    "no-way": "This machine finds no way to {host}: it is off, in another home, or the Wi-Fi keeps its guests apart; "
    f"try the main Wi-Fi, or a phone's.{machine.LOCAL_NETWORK}",
    "no-network": "This machine has no network by which {host} could be reached; is it connected?",
}
"""What to say of an address that could not be reached, by what the dial has met."""
_MET_OUTSIDE = {
    "refused": "{host} lets nobody in at port {port}: no peer that others can reach listens there. " + _LET_IN,
    "silence": "Nothing answers at {address}: the machine is off, or a firewall drops connections to port {port}. "
    + _LET_IN,
    "no-way": "The Internet has no way to {host} now: that machine, or a connection on the way, is down.",
}
"""The same for a public address, where these sentences differ."""


def why_not_joined(address: str, reason: str, network: str, met: str = "", is_invited: bool = False) -> str:
    """The sentence that tells a user why the network could not be joined.

    Args:
        address: whom we asked, as HOST:PORT.
        reason: from Changed of the kind RETRY.
        met: from the same change.
        is_invited: whether the address comes from an invitation.
    """
    from twisted_p2p.core.groups import is_public  # the command `p2p` imports this module, and has to start fast

    host, _, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    text = _WHY.get(reason, "The network could not be joined through {address}: {reason}.")
    if reason == "unreachable" and met in _MET and not is_local(address):
        text = (_MET | _MET_OUTSIDE if is_public(host) else _MET)[met]
    elif reason == "not-admitted" and is_invited:
        text = _OUTDATED_INVITATION
    return text.format(
        address=readable(address), reason=readable(reason), network=network, host=readable(host), port=port
    )


def who_can_use(addresses: Sequence[str]) -> str:
    """What to know about an invitation with these addresses, each as HOST:PORT."""
    from twisted_p2p.core.groups import is_address, is_public  # `p2p` imports this module, and has to start fast

    where = ""
    hosts = [address.rpartition(":")[0].strip("[]") for address in addresses if not is_local(address)]
    if not hosts:
        where = " Only programs on this machine can use it: for others, start this peer with --lan."
    elif all(not is_public(host) if is_address(host) else host.endswith(".local") for host in hosts):
        where = " It is for your local network: no member of the network can be reached from the Internet."
    return f"Whoever sees this line can join, read all messages that are kept, and invite others.{where}"


ONE_WAY = (
    "This peer listens for programs on this machine alone, so other machines can't connect to it. It takes part "
    "through those that it reaches itself. To let others in, start it with lan=True, or p2p run --lan."
)
"""What a user reads once whose peer joins another machine, and can't be reached from there."""


def nobody_here(network: str, address: tuple[str, int], known: int) -> str:
    """The sentence that tells a user why a peer that was to find the others is alone.

    Args:
        address: its own.
        known: how many others it knows from earlier, also if all have left or failed.
    """
    if known:
        who = f"None of the {known} peers that this one knows answers" if known > 1 else "The only peer known is away"
        return f"{who}. This one goes on alone until they meet."
    return f"Nobody else is here yet, so this peer begins the network {network}, at {address[0]}:{address[1]}."


_UNITS = (("GB", 1e9), ("MB", 1e6), ("kB", 1e3))
_SPANS = (("days", 172_800, 86_400), ("h", 5_400, 3_600), ("min", 90, 60))
"""Units of time: the name, the number of seconds from which on it is used, and how many seconds it has."""
_NAMED = 10
"""How many peers a sentence names. Further ones are only counted."""


def size_text(count: float) -> str:
    """A number of bytes, such as "31 MB"."""
    for unit, size in _UNITS:
        if count >= size:
            return f"{count / size:.2g} {unit}" if count < 10 * size else f"{count / size:.0f} {unit}"
    return f"{count:.0f} byte{'s' * (round(count) != 1)}"


def count(number: int, what: str) -> str:
    """A number of things, such as "1 other" or "2 others"."""
    return f"{number} {what}{'s' * (number != 1)}"


def span_text(seconds: float) -> str:
    """A number of seconds, such as "4 min"."""
    for unit, least, size in _SPANS:
        if seconds >= least:
            return f"{seconds / size:.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"


def is_local(address: str) -> bool:
    """Whether an address can be reached only from this machine."""
    return address.startswith(("127.", "localhost:", "[::1]"))


def names_text(peers: Iterable[str]) -> str:
    """A list of names for a sentence. Of many names it has only the first ones."""
    names = [*peers]
    if len(names) > _NAMED:
        names[_NAMED:] = [count(len(names) - _NAMED, "other")]
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))
