"""Peers on several hosts, under latency, packet loss and partitions. With --full, there are twenty hosts.

    python -m pytest -s tests/live/net/live_hosts.py --full

The hosts are network namespaces; the tests are skipped where those are not permitted. As in live_faults.py, each test
prints the time to convergence.
"""

import json
import statistics
import sys
import time
from collections.abc import Iterator, Sequence

import pytest

from tests import scale
from tests.live.conftest import Size
from tests.live.netlab import Lab, available
from tests.live.network import LiveNetwork
from tests.live.processes import Host, Peers, TwistdPeer, wait_until
from tests.live.talk import CONVERGENCE_TIMEOUT, BackgroundTraffic, spread

DELAY, JITTER, LOSS = 0.05, 0.02, 0.05
BATCH = 100


@pytest.fixture
def lab(size: Size, network: LiveNetwork) -> Iterator[Lab]:
    """Yield hosts for the peers of `network`, initially without network faults."""
    why_not = available()
    if why_not:
        pytest.skip(why_not)
    with Lab(size.hosts, seed=size.hosts) as lab:
        yield lab
        # Kill the peers, because in a graceful shutdown they would wait for each other.
        network.destroy()


DATAGRAMS = """
import json, os, socket, sys, threading, time

own = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
own.bind((sys.argv[1], 9))

def listen():
    while True:
        sent = json.loads(own.recv(1000))
        os.write(1, json.dumps([sent["label"], time.time() - sent["at"]]).encode() + b"\\n")

threading.Thread(target=listen, daemon=True).start()
for line in sys.stdin:
    address, count, label = line.split()
    for _ in range(int(count)):
        own.sendto(json.dumps({"label": label, "at": time.time()}).encode(), (address, 9))
        time.sleep(0.002)
    os.write(1, b"sent\\n")
"""


class DatagramProbe:
    """A process on a host that sends UDP datagrams and reports those it receives."""

    def __init__(self, peers: Peers, host: Host) -> None:
        self.address = host.address
        self._process = peers.process(*host.command, sys.executable, "-c", DATAGRAMS, host.address)
        self._sent = 0

    def send(self, other: DatagramProbe, count: int, label: str) -> None:
        """Send `count` labelled datagrams at 500 per second, and wait until they are sent."""
        self._process.say(f"{other.address} {count} {label}")
        self._sent += 1
        self._process.wait_for(lambda: self._process.stdout.count("sent\n") >= self._sent, "all sent")

    def latencies(self, label: str) -> list[float]:
        """Return the latency in seconds of each datagram with this label that has arrived."""
        received = [json.loads(line) for line in self._process.stdout.splitlines() if line != "sent"]
        return [latency for found, latency in received if found == label]

    def flush(self, other: DatagramProbe) -> None:
        """Send a marker until it arrives. The lab keeps the order, so earlier datagrams have arrived or are lost."""
        marker = f"marker-{self._sent}"

        def has_arrived() -> bool:
            self.send(other, 1, marker)
            return bool(other.latencies(marker))

        wait_until(has_arrived, f"a path from {self.address} to {other.address}")

    def measure(self, other: DatagramProbe, count: int) -> list[float]:
        """Send `count` datagrams in batches that fit into every buffer. Return the latencies of those that arrive."""
        label = f"sample-{self._sent}"
        for _ in range(count // BATCH):
            self.send(other, BATCH, label)
            self.flush(other)
        return other.latencies(label)


def test_lab_applies_the_configured_delay_loss_and_partitions(lab: Lab, peers: Peers) -> None:
    """The other tests rely on this."""
    one, other = (DatagramProbe(peers, host) for host in lab.hosts[:2])
    one.flush(other)
    other.flush(one)
    lab.delay, lab.jitter = DELAY, JITTER
    ages = one.measure(other, 400)
    assert len(ages) == 400
    assert min(ages) > DELAY - JITTER
    assert statistics.mean(ages) > 0.9 * DELAY
    if scale.is_full:
        assert statistics.mean(ages) < 4 * DELAY

    lab.loss = LOSS
    assert 0.5 * LOSS < 1 - len(one.measure(other, 1000)) / 1000 < 2 * LOSS

    lab.loss = 0.0
    other.flush(one)
    lab.cut(lab.hosts[:1], lab.hosts[1:])
    one.send(other, 10, "cut")
    assert len(other.measure(one, BATCH)) == BATCH
    assert other.latencies("cut") == []
    lab.partition(lab.hosts[:1], lab.hosts[1:])
    other.send(one, 10, "cut")
    time.sleep(5 * DELAY)  # allow time for these datagrams, which must not arrive
    assert one.latencies("cut") == other.latencies("cut") == []
    lab.heal()
    one.flush(other)
    other.flush(one)


def start(network: LiveNetwork, hosts: Sequence[Host]) -> list[TwistdPeer]:
    """Start a peer on each host, with the genesis first."""
    genesis = network.start("--genesis", "--port", "0", host=hosts[0])
    for host in hosts[1:]:
        network.start("--join", genesis.address, host=host)
    network.wait_settled(3 * CONVERGENCE_TIMEOUT)
    return [*network.alive]


def halves(peers: Sequence[TwistdPeer]) -> tuple[Sequence[TwistdPeer], Sequence[TwistdPeer]]:
    """Split the peers into two halves. The first contains the genesis."""
    return peers[: len(peers) // 2], peers[len(peers) // 2 :]


def hosts_of(peers: Sequence[TwistdPeer]) -> list[Host]:
    """Return the peers' hosts."""
    return [peer.host for peer in peers]


def test_no_peer_is_declared_failed_under_delay_and_packet_loss(lab: Lab, network: LiveNetwork, size: Size) -> None:
    """The latency is 50 ± 20 ms, and 5 % of frames are lost."""
    lab.delay, lab.jitter, lab.loss = DELAY, JITTER, LOSS
    peers = start(network, lab.hosts)
    with BackgroundTraffic(network, spread(peers)) as talk:
        begin = time.monotonic()
        while time.monotonic() < begin + size.pause:
            talk.go_on()
        ended = time.monotonic()
    talk.wait_converged(f"{LOSS:.0%} loss, {DELAY * 1000:g} ± {JITTER * 1000:g} ms, for {ended - begin:.0f} s", ended)
    assert not [event for peer in peers for event in peer.find("failed")]


def test_all_messages_arrive_after_a_partition_heals(lab: Lab, network: LiveNetwork, size: Size) -> None:
    peers = start(network, lab.hosts)
    with BackgroundTraffic(network, spread(peers)) as talk:
        talk.go_on()
        one, other = halves(peers)
        lab.partition(hosts_of(one), hosts_of(other))
        begin, healed = talk_apart(lab, talk, one, other, size.pause)
    talk.wait_converged(f"halves cut for {healed - begin:.0f} s", healed)


def test_all_messages_arrive_after_a_one_way_partition_heals(lab: Lab, network: LiveNetwork, size: Size) -> None:
    peers = start(network, lab.hosts)
    with BackgroundTraffic(network, spread(peers)) as talk:
        talk.go_on()
        deaf, heard = halves(peers)
        lab.cut(hosts_of(heard), hosts_of(deaf))
        begin, healed = talk_apart(lab, talk, deaf, heard, size.pause)
    talk.wait_converged(f"one way cut for {healed - begin:.0f} s", healed)


def talk_apart(
    lab: Lab, talk: BackgroundTraffic, one: Sequence[TwistdPeer], other: Sequence[TwistdPeer], seconds: float
) -> tuple[float, float]:
    """Send in both partitions for `seconds`, then heal the network. Return the start time and the heal time."""
    begin = time.monotonic()
    while time.monotonic() < begin + seconds:
        talk.go_on(among=one)
        talk.go_on(among=other)
    wait_until(lambda: count_linked(one, other) == 0, "no link between the halves", CONVERGENCE_TIMEOUT)
    lab.heal()
    healed = time.monotonic()
    talk.go_on()
    return begin, healed


def count_linked(one: Sequence[TwistdPeer], other: Sequence[TwistdPeer]) -> int:
    """Return how many peers in `one` have a neighbour in `other`."""
    ids = {peer.peer for peer in other}
    return sum(bool(peer.neighbours() & ids) for peer in one)


def test_doctor_suggests_an_mtu_problem_when_large_packets_are_dropped(lab: Lab, peers: Peers) -> None:
    """Once the path works, the genesis sees the address of the doctor's machine."""
    genesis = peers.genesis(host=lab.hosts[0])
    lab.frame_max = 1_200
    doctor = [sys.executable, "-m", "twisted_p2p", "doctor", "--join", genesis.address]
    doctor_process = peers.process(*lab.hosts[1].command, *doctor)
    assert doctor_process.wait_end() == 1, doctor_process.output
    assert "ok   port" in doctor_process.output and "drops large packets" in doctor_process.output
    lab.frame_max = 1_500 + 14
    doctor_process = peers.process(*lab.hosts[1].command, *doctor)
    assert doctor_process.wait_end() == 0, doctor_process.output
    assert genesis.wait("joined")["ip_addr"] == lab.hosts[1].address
