"""Nodes on in-memory machines that have addresses, share LANs and can move between them."""

from pathlib import Path

from twisted.internet.address import IPv4Address
from twisted.internet.defer import succeed
from twisted.internet.error import ConnectionRefusedError
from twisted.logger import formatEvent, globalLogPublisher
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net, Transport, Wire
from tests.systems import skip_fsync, write_secret
from twisted_p2p import Node
from twisted_p2p.core.ip_ranges import is_public
from twisted_p2p.net.discovery import Lan, PeerDiscovery
from twisted_p2p.net.service import PeerService

HOME = Lan("192.168.1.0/24", "192.168.1.1", "02:00:00:00:00:01")
CAFE = Lan("192.168.1.0/24", "192.168.1.1", "02:00:00:00:00:02")
"""Only the router's MAC address distinguishes this LAN from `HOME`."""
INTERNET = Lan("198.51.100.0/24", "198.51.100.1", "02:00:00:00:00:03")


class AddressedWire(Wire):
    """A connection whose ends know each other's address."""

    def __init__(self, client, server, source, target):
        self.protocols, self.lost, self.cut = [client, server], [False, False], False
        self.transports = [Transport(source, target), Transport(target, source)]
        for protocol, transport in zip(self.protocols, self.transports, strict=True):
            protocol.makeConnection(transport)


class Port:
    """A listening port of a machine."""

    def __init__(self, machine, interface, number, factory):
        self.machine, self.interface, self.number, self.factory = machine, interface, number, factory

    def getHost(self):
        return IPv4Address("TCP", self.interface, self.number)

    def stopListening(self):
        del self.machine.ports[self.number]


class Machine:
    """The reactor of one machine. It shares its clock with all other machines."""

    def __init__(self, net, lan, host):
        self.net, self.lan, self.host, self.ports, self.more_hosts = net, lan, host, {}, []
        self.seconds, self.callLater = net.reactor.seconds, net.reactor.callLater

    def listenTCP(self, port, factory, backlog=50, interface=""):
        self.net.last_port += 1
        port = port or self.net.last_port
        self.ports[port] = Port(self, interface, port, factory)
        return self.ports[port]

    def connectTCP(self, host, port, factory, timeout=30, bindAddress=None):
        connector = self.net.reactor.connectTCP(host, port, factory, timeout, bindAddress)
        self.net.reactor.tcpClients[-1] = self, host, port, factory
        return connector

    def move(self, lan, host):
        """Attach the machine to another LAN, or give it another address. Its connections are cut silently."""
        self.lan, self.host = lan, host
        for wire, machines in self.net.ends.items():
            wire.cut |= self in machines and len(machines) > 1


class Discovery(PeerDiscovery):
    """LAN discovery without datagrams: peers on one LAN find each other if they have the same name and key."""

    def __init__(self, machine):
        super().__init__(find_own=lambda: [machine.host, *machine.more_hosts], find_lans=lambda: [machine.lan])
        self.machine, self.port, self.hosts, self.identity = machine, None, (), lambda: None
        machine.net.discoveries.append(self)

    def register(self, network, keys, address):
        self.identity = lambda: (network, keys()[:1])

    def start_lan_discovery(self, reactor, port):
        self.port = port

    def set_hosts(self, hosts):
        self.hosts = hosts

    def stop(self):
        self.port = None

    def discover(self):
        others = [each for each in self.machine.net.discoveries if each is not self and each.port and self.hosts]
        found = [each for each in others if (each.machine.lan, each.identity()) == (self.machine.lan, self.identity())]
        return succeed([(each.machine.host, each.port) for each in found])


class Machines(Net):
    """Routes each dial to the machine itself, to a machine on its LAN, or to a public address."""

    def __init__(self):
        super().__init__()
        self.machines, self.discoveries, self.ends, self.last_port = [], [], {}, 40_000

    def connect(self):
        dials, self.reactor.tcpClients[:] = self.reactor.tcpClients[:], []
        for source, host, number, factory in dials:
            is_loopback = host == "127.0.0.1"
            reached = [
                each for each in self.machines if each.host == host and (each.lan == source.lan or is_public(host))
            ]
            port = next((each.ports.get(number) for each in ([source] if is_loopback else reached)), None)
            if port is None or port.interface not in (host, "0.0.0.0"):
                factory.clientConnectionFailed(None, Failure(ConnectionRefusedError()))
                continue
            here, there = IPv4Address("TCP", host if is_loopback else source.host, 1), IPv4Address("TCP", host, number)
            wire = AddressedWire(factory.buildProtocol(there), port.factory.buildProtocol(here), here, there)
            self.wires.append(wire)
            self.ends[wire] = {source, port.machine}
        self.wires[:] = [wire for wire in self.wires if not all(wire.lost)]


class MachinesCase(SynchronousTestCase):
    """Creates machines and nodes, and records what the nodes receive and log."""

    plaintext = False

    def setUp(self):
        skip_fsync(self)
        self.net, self.received, self.logged = Machines(), {}, []
        globalLogPublisher.addObserver(self._log)
        self.addCleanup(globalLogPublisher.removeObserver, self._log)

    def _log(self, event):
        self.logged.append(formatEvent(event))

    def machine(self, lan=HOME, number=None):
        number = number or len(self.net.machines) + 10
        self.net.machines.append(Machine(self.net, lan, f"{lan.subnet.rpartition('.')[0]}.{number}"))
        return self.net.machines[-1]

    def folder(self):
        return Path(self.mktemp()).absolute()

    def key_file(self, *digits, path=None):
        """Write a key file with one key for each hex digit."""
        path = path or self.folder()
        write_secret(path, "".join(f"{digit}123456789abcdef" * 4 + "\n" for digit in digits).encode())
        return path

    def create(self, machine, **settings):
        def shell(reactor, checked):
            return PeerService(reactor, checked, reactor.seconds, Discovery(machine))

        node = Node(machine, shell=shell, plaintext=self.plaintext, **settings)
        self.received[node] = received = []
        node.on_message(lambda message: received.append(message.value))
        self.addCleanup(self.stop, node)
        return node

    def start(self, machine, **settings):
        node = self.create(machine, **settings)
        node.startService()
        return node

    def stop(self, node):
        if node.running:
            stopped = node.stopService()
            for _ in range(100):
                self.net.run(0 if stopped.called else 0.2)
            self.successResultOf(stopped)

    def join(self, node, *where, seconds=10):
        """Return whether a join succeeds in time. Otherwise it is cancelled."""
        results = []
        joined = node.join_network(*where)
        joined.addCallbacks(results.append, lambda failure: None)
        self.net.run(seconds)
        joined.cancel()
        self.net.run(1)
        return bool(results)

    def knows(self, node, other):
        return other.peer in node.shell.core.membership.entries

    def assert_apart(self, ours, theirs):
        self.assertEqual([self.knows(a, b) or self.knows(b, a) for a in ours for b in theirs].count(True), 0)

    def assert_delivers(self, sender, receiver, seconds=20):
        value = f"message {len(self.received[receiver])}"
        sender.broadcast(value)
        self.net.run(seconds)
        self.assertIn(value, self.received[receiver])

    def assert_logged(self, text):
        self.assertTrue(any(text in line for line in self.logged), self.logged)
