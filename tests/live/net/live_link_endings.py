"""Each way in which a link or a relay circuit can end, on real sockets.

Transports in memory lack two behaviours that matter here. Linux reports a reset only to the first call on a socket,
which may be a write. Twisted reports the loss of a half-closed socket from inside `loseConnection`.
"""

import select
import sys
from collections.abc import AsyncIterator, Callable
from itertools import product
from typing import Any

import attrs
import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectionAborted, ConnectionDone
from twisted.internet.task import deferLater
from twisted.logger import LogLevel, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

from tests.live.processes import TIMEOUT
from twisted_p2p.core.actions import Reason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.shell_interface import ShellCounters
from twisted_p2p.net import link as link_module
from twisted_p2p.net.link import LinkFactory, LinkProtocol
from twisted_p2p.net.relay_circuits import CircuitRateLimiter, CircuitTransport, splice, tcp_transport
from twisted_p2p.net.tls import TLSCredentials, TLSFactory
from twisted_p2p.store.identity import Ed25519Signer

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the table states what Linux reports")

DATA = bytes(range(256)) * 256


async def until(condition: Callable[[], object], what: str) -> None:
    """Run the reactor until `condition` holds."""
    deadline = reactor.seconds() + TIMEOUT
    while not condition():
        assert reactor.seconds() < deadline, f"timed out waiting until {what}"
        await deferLater(reactor, 0.001)


class End:
    """The observer and the handler of one link. `outer` is the end that has the socket, which differs in a circuit."""

    clock, config = reactor, LAN
    link: LinkProtocol

    def __init__(self, has_tls: bool) -> None:
        self.tally, self.outer, self.has_tls = ShellCounters(), self, has_tls
        self.is_open = self.is_congested = False
        self.received = b""
        self.reasons: list[Reason] = []
        self.tcp: Any = None

    def factory(self, dial: int | None) -> Any:
        inner = LinkFactory(self, dial)
        return TLSFactory(reactor, TLSCredentials(Ed25519Signer()), bool(dial), inner, print) if self.has_tls else inner

    def may_connect(self, host: str) -> bool:
        return True

    def on_link_made(self, link: LinkProtocol) -> None:
        self.link, self.tcp, self.is_open = link, tcp_transport(link.transport), not self.has_tls
        link.hand_over(self)

    def on_link_secured(self, link: LinkProtocol, peer: str, binding: bytes) -> None:
        self.is_open = True

    def on_link_lost(self, link: LinkProtocol, reason: Reason) -> None:
        self.reasons.append(reason)

    def on_data(self, data: bytes) -> None:
        self.received += data

    def on_congested(self) -> None:
        self.is_congested = True

    def on_drained(self) -> None:
        self.is_congested = False

    def ignore(self, *args: object) -> None:
        pass

    accepts_marks = on_raw_traffic = on_buffer_resized = on_connection_lost = ignore

    def write(self, data: bytes) -> None:
        """Write to the socket at once, as at the end of a turn."""
        self.link.send(data)
        self.link.flush()

    def has_input(self) -> bool:
        """Return whether the kernel has data, an end of file or an error for this end."""
        return bool(select.select([self.outer.tcp.socket], [], [], 0)[0])

    # --- the endings

    def close(self) -> None:
        self.link.hang_up(abort=False)

    def close_socket(self) -> None:
        """Close a circuit's link to the relay. Without a circuit, this equals `close`."""
        self.outer.close()

    def half_close(self) -> None:
        self.outer.link.hang_up(abort=False, sends_close_notify=False)

    def abort(self) -> None:
        self.link.hang_up(abort=True)

    def exit(self) -> None:
        """Close the socket as the kernel does for a killed process: with a reset if it has unread data."""
        self.outer.link.hung_up, self.outer.tcp._shouldShutdown = True, False
        self.outer.tcp.connectionLost(Failure(ConnectionDone()))

    def reset(self) -> None:
        """Send a reset at once, as a router may."""
        self.outer.tcp.connectionLost(Failure(ConnectionAborted()))

    def corrupt(self) -> None:
        """Send a TLS record that cannot be decrypted."""
        self.outer.tcp.write(b"\x17\x03\x03\x00\x20" + bytes(32))

    def vanish(self) -> None:
        self.outer.tcp.stopReading()
        self.outer.tcp.stopWriting()


@attrs.define
class Lab:
    """Connects ends on loopback, and records the errors that are logged."""

    ends: list[End] = attrs.field(factory=list)
    errors: list[str] = attrs.field(factory=list)

    def on_log(self, event: dict[str, Any]) -> None:
        if event["log_level"] in (LogLevel.error, LogLevel.critical):
            self.errors.append(f"{formatEvent(event)} {event.get('log_failure', '')}")

    async def connect(self, path: str) -> tuple[End, End]:
        """Return the dialler's and the listener's end of a new link."""
        one, two = End(path != "plaintext"), End(path != "plaintext")
        if path == "circuit":
            (one.outer, first), (two.outer, second) = await self.connect("tls"), await self.connect("tls")
            splice(first.link, second.link, CircuitRateLimiter(reactor, 0, ShellCounters()))
            for end, dial in (two, None), (one, 1):
                end.outer.link.hand_over(circuit := CircuitTransport(end.outer.link))
                circuit.connect_protocol(end.factory(dial).buildProtocol(None))
        else:
            port = reactor.listenTCP(0, two.factory(None), interface="127.0.0.1")
            await TCP4ClientEndpoint(reactor, "127.0.0.1", port.getHost().port).connect(one.factory(1))
            await until(lambda: two.tcp, "the connection is accepted")
            await port.stopListening()
        self.ends += one, two
        await until(lambda: one.is_open and two.is_open, "the link is open")
        return one, two

    async def check_all_ended(self) -> None:
        """Wait until each link has reported its end, also at a relay. It must do so once, and log no error."""
        await until(lambda: self.errors or all(end.reasons for end in self.ends), "all links have ended")
        await deferLater(reactor, 0)
        assert self.errors == []
        assert [end.reasons for end in self.ends] == [[Reason.CLOSED]] * len(self.ends)


@pytest_twisted.async_yield_fixture()
async def lab(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lab]:
    # A reset on loopback counts as a close, because no router can have sent it.
    monkeypatch.setattr(link_module, "is_this_machine", lambda host: False)
    # A link that ends only by this timeout must fail its test.
    monkeypatch.setattr(link_module, "CLOSE_TIMEOUT", 2 * TIMEOUT)
    lab = Lab()
    globalLogPublisher.addObserver(lab.on_log)
    yield lab
    globalLogPublisher.removeObserver(lab.on_log)
    for end in lab.ends:
        if end.outer is end and not end.reasons:
            end.reset()


PATHS = "plaintext", "tls", "circuit"
MOMENTS = "idle", "after its write", "before our write", "during our write"
TABLE = """
plaintext  close         yes  yes  yes  any
plaintext  exit          yes  yes  yes  no
plaintext  abort         no   no   no   no
plaintext  reset         no   no   no   no
tls        close         yes  yes  yes  yes
tls        half_close    yes  yes  yes  yes
tls        exit          yes  yes  yes  no
tls        abort         no   no   no   no
tls        reset         no   no   no   no
tls        corrupt       no   no   no   no
circuit    close         no   no   no   no
circuit    close_socket  yes  yes  yes  yes
circuit    half_close    yes  yes  yes  yes
circuit    exit          yes  yes  any  no
circuit    abort         no   no   no   no
circuit    reset         no   no   no   no
circuit    corrupt       no   no   no   no
"""
"""For a path, the remote end's action and each of the `MOMENTS`: whether the link reports a close of the remote socket.

A tunnel takes that as evidence of a crash. With `any`, an end of file races with the reset that our write provokes. A
`close` inside a circuit makes the local end close its own socket first.
"""
CASES = [
    (path, ending, moment, verdict)
    for path, ending, *verdicts in map(str.split, TABLE.strip().splitlines())
    for moment, verdict in zip(MOMENTS, verdicts, strict=True)
]
ORDERLY = "close", "close_socket", "half_close", "exit"


async def fill(writer: End, reader: End) -> None:
    """Write until the link is congested, and the reader has unread data."""
    reader.outer.tcp.stopReading()
    while not writer.is_congested:
        writer.write(DATA)
    await until(reader.has_input, "the data arrives")


@pytest.mark.parametrize("is_dialler", [True, False], ids=["dialler", "listener"])
@pytest.mark.parametrize(("path", "ending", "moment", "verdict"), CASES)
@pytest_twisted.ensureDeferred
async def test_link_reports_how_the_remote_end_has_ended(
    lab: Lab, path: str, ending: str, moment: str, verdict: str, is_dialler: bool
) -> None:
    local, remote = (await lab.connect(path))[:: 1 if is_dialler else -1]
    local.outer.tcp.stopReading()
    if moment == "after its write":
        remote.write(DATA[:1000])
    elif moment == "during our write":
        await fill(local, remote)
    getattr(remote, ending)()
    if ending != "abort":
        remote.outer.tcp.resumeProducing()
    if moment == "before our write":
        await until(local.has_input, "the ending arrives")
    if moment.endswith("our write"):
        local.write(b"late")
    local.outer.tcp.resumeProducing()
    await lab.check_all_ended()
    assert verdict in ("any", "yes" if local.link.has_remote_closed else "no")
    if moment == "after its write" and ending in ORDERLY:
        assert local.received == DATA[:1000]


@pytest.mark.parametrize("ending", ["close", "half_close", "abort"])
@pytest.mark.parametrize("moment", ["idle", "after our write", "during our write"])
@pytest.mark.parametrize("path", PATHS)
@pytest_twisted.ensureDeferred
async def test_link_to_a_vanished_peer_ends_after_the_hangup(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, path: str, moment: str, ending: str
) -> None:
    monkeypatch.setattr(link_module, "CLOSE_TIMEOUT", 0.02)
    local, remote = await lab.connect(path)
    remote.vanish()
    if moment == "after our write":
        local.write(b"unread")
    elif moment == "during our write":
        await fill(local, remote)
    getattr(local, ending)()
    await until(lambda: all(end.reasons for end in lab.ends if end not in (remote, remote.outer)), "the links end")
    assert not local.link.has_remote_closed
    remote.reset()
    await lab.check_all_ended()


CROSSING = "close", "close_socket", "half_close", "abort", "exit", "reset"


@pytest.mark.parametrize("has_data", [False, True], ids=["idle", "with data"])
@pytest.mark.parametrize(("first", "second"), [*product(CROSSING, CROSSING), ("half_close", "corrupt")])
@pytest.mark.parametrize("path", PATHS)
@pytest_twisted.ensureDeferred
async def test_endings_that_cross_log_no_error(lab: Lab, path: str, first: str, second: str, has_data: bool) -> None:
    """The second end acts when the ending of the first has reached its kernel, but before it has read that."""
    one, two = await lab.connect(path)
    two.outer.tcp.stopReading()
    getattr(one, first)()
    await until(two.has_input, "the first ending arrives")
    if has_data:
        two.write(b"late")
    getattr(two, second)()
    if second != "abort":
        await deferLater(reactor, 0)  # lets the reactor write the second ending
        two.outer.tcp.resumeProducing()
    await lab.check_all_ended()
    assert not one.link.has_remote_closed
