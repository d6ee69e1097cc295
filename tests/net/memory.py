"""Runs `PeerService`s on an in-memory reactor, with TCP without sockets and a clock that the test advances."""

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ConnectionDone, ConnectionRefusedError
from twisted.internet.interfaces import IAddress
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Changed, Deliver, Kind
from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.net.discovery import PeerDiscovery
from twisted_p2p.net.service import PeerService
from twisted_p2p.settings import Settings

START_TIME = 1_600_000_000.0


class Transport(StringTransport):
    """An in-memory transport that records TCP options."""

    def __init__(self, *addresses: IAddress) -> None:
        super().__init__(*addresses)
        self.options: dict[str, bool] = {}
        self.is_half_closed = False

    def loseWriteConnection(self) -> None:
        """Send an end of file. A peer responds to that by closing, so the whole connection ends."""
        self.is_half_closed = self.disconnecting = True

    def setTcpNoDelay(self, enabled: bool) -> None:
        self.options["no delay"] = enabled

    def setTcpKeepAlive(self, enabled: bool) -> None:
        self.options["keep alive"] = enabled

    def take(self) -> bytes:
        """Return and clear the bytes written since the last call."""
        written = self.value()
        self.clear()
        return bytes(written)


class Wire:
    """One connection: two protocols with their transports. Bytes move only when `pump` is called."""

    def __init__(self, client: Any, server: Any) -> None:
        self.protocols = [client, server]
        self.transports = [Transport(), Transport()]
        self.lost = [False, False]
        self.cut = False
        """Whether the connection silently drops all data, without notifying either end."""
        for protocol, transport in zip(self.protocols, self.transports, strict=True):
            protocol.makeConnection(transport)

    def pump(self) -> bool:
        """Deliver written bytes and closes to the other end. Return whether anything was delivered."""
        moved = False
        for way in (0, 1):
            written = self.transports[way].take()
            if written and not self.cut and not self.lost[1 - way]:
                moved = True
                self.protocols[1 - way].dataReceived(written)
        for way in (0, 1):
            transport = self.transports[way]
            ends = transport.disconnected or (transport.disconnecting and not transport.value() and not self.cut)
            if ends and not self.lost[way]:
                moved = True
                self._lose(way)
                if not self.cut:
                    self._lose(1 - way)
        return moved

    def _lose(self, way: int) -> None:
        if not self.lost[way]:
            self.lost[way] = True
            self.protocols[way].connectionLost(Failure(ConnectionDone()))


def encoded(text: str) -> bytes:
    """Return the wire encoding of a group with one message."""
    return b'{"id":"%b","time":1.5,"values":["%b"]}' % (b"0" * 64, text.encode())


class NullDiscovery(PeerDiscovery):
    """A discovery stub that finds no peers and sends no queries. `hosts` are the addresses of this machine."""

    def __init__(self, hosts: Sequence[str] = ()) -> None:
        super().__init__(find_own=lambda: [*hosts], find_lans=list)

    def register(self, network: str, keys: object, address: tuple[str, int]) -> None:
        """Skip the registration on this machine."""

    def start_lan_discovery(self, reactor: object, port: int | None) -> None:
        """Skip LAN discovery."""

    def discover(self) -> Deferred[list[tuple[str, int]]]:
        return succeed([])


class Net:
    """An in-memory reactor and the `PeerService`s that run on it."""

    def __init__(self) -> None:
        self.reactor = MemoryReactorClock()
        self.reactor.rightNow = START_TIME
        self.ahead = 0.0
        """The error of the machine's wall clock, in seconds."""
        self.wires: list[Wire] = []
        self.events: dict[PeerService, list[ApplicationEvent]] = {}

    def service(self, port: int = 5050, config: Config = LAN, plaintext: bool = True, **settings: Any) -> PeerService:
        """Create a service without starting it, and record the events that it sends to its application."""
        options = Settings(port=port, config=config, plaintext=plaintext, **settings)
        service = PeerService(self.reactor, options, lambda: self.reactor.seconds() + self.ahead, NullDiscovery())
        self.events[service] = []
        service.listeners = [self.events[service].append]
        return service

    def delivered(self, service: PeerService) -> list[bytes]:
        """Return the bodies of the bundles that were delivered to a service's application."""
        told = [told for told in self.events[service] if isinstance(told, Deliver)]
        bodies = [bytes(bundle.messages) for deliver in told for bundle in deliver.bundles]
        return [body.removesuffix(b" ]") + b"]" if body.endswith(b" ]") else body for body in bodies]  # routed or not

    def changes(self, service: PeerService) -> list[Changed]:
        """Return the changes that were reported to a service's application."""
        return [told for told in self.events[service] if isinstance(told, Changed)]

    def kinds(self, service: PeerService) -> list[Kind]:
        """Return the kinds of the reported changes."""
        return [changed.kind for changed in self.changes(service)]

    def reasons(self, service: PeerService) -> set[str]:
        """Return the reported reasons for failed joins and lost neighbours."""
        return {changed.reason for changed in self.changes(service) if changed.reason}

    def connect(self) -> None:
        """Complete all pending dials, and refuse those to ports without a listener."""
        clients, self.reactor.tcpClients[:] = self.reactor.tcpClients[:], []
        servers = {port: factory for port, factory, _, _ in self.reactor.tcpServers}
        for _, port, factory, _, _ in clients:
            connector = getattr(factory, "_connector", None)  # set by Twisted's endpoints
            if connector is not None and connector.stoppedConnecting:
                continue  # a real reactor never completes a cancelled dial
            if port in servers:
                self.wires.append(Wire(factory.buildProtocol(None), servers[port].buildProtocol(None)))
            else:
                factory.clientConnectionFailed(None, Failure(ConnectionRefusedError()))

    def run(self, seconds: float = 0.0) -> None:
        """Advance the clock, completing all dials and delivering all bytes on the way."""
        end = self.reactor.seconds() + seconds
        while True:
            self.settle()
            calls = [call.getTime() for call in self.reactor.getDelayedCalls()]
            if not calls or min(calls) > end:
                break
            self.reactor.advance(max(0.0, min(calls) - self.reactor.seconds()))
        self.reactor.advance(max(0.0, end - self.reactor.seconds()))

    def settle(self) -> None:
        """Complete all dials and deliver all bytes, without advancing the clock."""
        moved = True
        while moved or self.reactor.tcpClients:
            self.connect()
            moved = False
            for wire in list(self.wires):
                moved |= wire.pump()


class ServiceCase(SynchronousTestCase):
    """Provides two services that can join each other."""

    def setUp(self) -> None:
        """Create both services without starting them."""
        self.net = Net()
        self.one, self.two = self.net.service(5050), self.net.service(5051)

    def join(self) -> None:
        """Start the first service as a genesis, and join the second through it."""
        self.one.start()
        self.one.join([], genesis=True)
        self.two.start()
        self.two.join([("127.0.0.1", 5050)])
        self.net.run(5)
