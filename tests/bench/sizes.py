"""Check size limits on real sockets, with the default settings. Linux only.

    python tests/bench/sizes.py join [--records 5000]
    python tests/bench/sizes.py message [--peers 5]
    python tests/bench/sizes.py stopped-reader [--peers 6] [--seconds 120 | --until-failed] [--rate 200] [--size 8192]

Each command prints its measurements and any failed expectations, and exits with 1 if there are any.

`join`: a new peer receives a directory of `--records` records, and as many positions, from one peer. The records are
signed with real keys. Their addresses are dead, so the transfer must finish before those peers are declared failed.

`message`: a message of the maximum size reaches every peer intact and once, and one more byte is rejected.

`stopped-reader`: one peer publishes steadily while another is suspended and then resumed. The other peers must receive
everything on time, and buffer nothing for the suspended peer beyond their logs. The suspended peer must catch up.
Memory is the PSS. With --until-failed, it resumes as soon as all others have declared it failed. The messages published
in the meantime must fit in a log (256 MiB).
"""

import argparse
import hashlib
import itertools
import json
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import attrs
from twisted.internet.task import LoopingCall

from tests.bench.meters import memory
from tests.live.network import LiveNetwork
from tests.live.processes import Peers, Process, TwistdPeer, wait_until
from tests.live.talk import LinePublisher
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.config import LAN
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.core.wire import BATCH_OVERHEAD, Record, record_bytes
from twisted_p2p.errors import MessageTooBig
from twisted_p2p.net.link import LinkProtocol
from twisted_p2p.net.service import PeerService
from twisted_p2p.nodes.codec.messages import Prepared
from twisted_p2p.nodes.node import Node
from twisted_p2p.settings import Settings
from twisted_p2p.store.identity import Ed25519Signer

MIB = 2**20


class Findings:
    """Prints measurements immediately, and collects failed expectations."""

    def __init__(self, checks_bounds: bool) -> None:
        self.checks_bounds = checks_bounds
        self.faults: list[str] = []

    def say(self, line: str) -> None:
        """Print a line of results."""
        print(line, flush=True)

    def expect(self, good: bool, fault: str) -> None:
        """Record and print `fault` unless `good` is true."""
        if not good:
            self.faults.append(fault)
            print(f"NOT AS EXPECTED: {fault}", flush=True)

    def expect_bound(self, good: bool, fault: str) -> None:
        """Like `expect`, for an upper bound on time or memory, which depends on the machine."""
        self.expect(good or not self.checks_bounds, fault)


def answer(**fields: object) -> None:
    """Send a response from a worker to its parent, as a JSON line."""
    print(json.dumps(fields), flush=True)


def answers(worker: Process, count: int) -> list[dict[str, Any]]:
    """Wait for a worker's first `count` responses, and return them."""

    def whole() -> list[str] | None:
        lines = worker.stdout.split("\n")[:-1]
        return lines if len(lines) >= count else None

    return [json.loads(line) for line in worker.wait_for(whole, f"answer {count}")[:count]]


def work(reactor: Any, line_received: Callable[[], object]) -> None:
    """Run the reactor until stdin closes, calling `line_received` for each line."""
    from twisted.internet.stdio import StandardIO
    from twisted.protocols.basic import LineOnlyReceiver

    class Commands(LineOnlyReceiver):
        delimiter = b"\n"

        def lineReceived(self, line: bytes) -> None:
            line_received()

        def connectionLost(self, reason: object = None) -> None:
            reactor.stop()

    StandardIO(Commands())
    reactor.run()


def start_worker(peers: Peers, *arguments: str) -> Process:
    """Start this script as a worker process."""
    return peers.process(sys.executable, __file__, *arguments, name=arguments[0])


# --- join


JOIN_ENTRY = 3 * 1024
"""The bytes of memory that the new peer may use per record and position."""
JOIN_ALLOWANCE = 4 * MIB
"""The additional memory that it may use, for a few pages at a time."""


class CountingPeer(PeerService):
    """A peer that counts the lines and bytes that it reads."""

    read = longest = lines = 0

    def __init__(self, reactor: Any, settings: Settings) -> None:
        super().__init__(reactor, settings)
        received = self.connections.on_lines_received

        def count(link: LinkProtocol, lines: list[bytes]) -> None:
            self.lines += len(lines)
            self.read += sum(map(len, lines)) + len(lines)
            self.longest = max(self.longest, *map(len, lines))
            received(link, lines)

        self.connections.on_lines_received = count  # type: ignore[method-assign]  # the wrapper calls the original

    def holds(self) -> dict[str, Any]:
        """Return the directory, the positions and the read counters."""
        entries, positions = self.core.membership.entries, self.core.positions
        return {
            "records": {peer: entry.record.sig for peer, entry in entries.items()},
            "alive": sum(entry.status == "alive" for entry in entries.values()),
            "positions": sorted([*stream, positions.of(stream)] for stream in positions.streams()),
            "lines": self.lines,
            "read": self.read,
            "longest": self.longest,
        }


class LagMonitor:
    """Measures event loop lag with a timer that fires every 20 ms."""

    INTERVAL = 0.02

    def __init__(self, reactor: Any) -> None:
        self._longest = 0.0
        self._last = time.monotonic()
        loop = LoopingCall(self.longest)
        loop.clock = reactor
        loop.start(self.INTERVAL, now=False)

    def longest(self) -> float:
        """Return the longest lag so far in seconds, including the time since the last call."""
        now = time.monotonic()
        self._longest = max(self._longest, now - self._last - self.INTERVAL)
        self._last = now
        return self._longest


def resident(field: str) -> int:
    """Return this process's resident memory in bytes: VmRSS for the current value, or VmHWM for the peak.

    ru_maxrss is unsuitable, because a new process inherits it from its parent.
    """
    for line in Path("/proc/self/status").read_text(encoding="utf-8").splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1]) * 1024
    raise ValueError(f"no {field} in status")


def dead_peer_records(count: int, port: int) -> list[Record]:
    """Return `count` signed records that all have the same local port."""
    now, records = int(time.time() * 1000), []
    for _ in range(count):
        signer = Ed25519Signer()
        text = record_bytes("p2p", signer.peer, now, "alive", "127.0.0.1", port, "")
        records.append(Record(signer.peer, now, "alive", "127.0.0.1", port, signer.sign(text)))
    return records


def hold(count: int) -> None:
    """Run the seed worker, which knows `count` peers and one stream of each."""
    from twisted.internet import reactor

    service = CountingPeer(reactor, Settings(config=LAN))
    service.start()
    # A bound port without a listener, so that dials are refused immediately.
    closed = socket.socket()
    closed.bind(("127.0.0.1", 0))
    records = dead_peer_records(count, closed.getsockname()[1])
    assert service.core.membership.merge(records)
    for number, record in enumerate(records):
        service.core.positions.move((record.peer, record.incarnation), number + 2)
    answer(port=service.port)
    work(reactor, lambda: answer(**service.holds()))


def take(port: int) -> None:
    """Run the joining worker, which reports its measurements and state as soon as it is ready."""
    from twisted.internet import reactor

    clock: Any = reactor
    service = CountingPeer(reactor, Settings(config=LAN))
    service.start()

    def begin() -> None:
        before, began, lateness = resident("VmRSS"), time.monotonic(), LagMonitor(reactor)

        def told(what: ApplicationEvent) -> None:
            if isinstance(what, Changed) and what.kind is Kind.READY:
                figures = {"took": time.monotonic() - began, "stall": lateness.longest(), "peak": resident("VmHWM")}
                answer(before=before, **figures, **service.holds())

        service.listeners = [told]
        service.join([("127.0.0.1", port)])

    clock.callWhenRunning(begin)
    work(reactor, lambda: answer(**service.holds()))


def join(peers: Peers, findings: Findings, records: int) -> None:
    """Check that a new peer receives a large directory and as many positions."""
    holder = start_worker(peers, "hold", str(records))
    port = answers(holder, 1)[0]["port"]
    newcomer = start_worker(peers, "take", str(port))
    found = answers(newcomer, 1)[0]
    holder.say("what do you hold?")
    held = answers(holder, 2)[1]

    known, streams = found["records"].items(), found["positions"]
    same = len(known & held["records"].items())
    level = sum(mine == theirs for mine, theirs in zip(streams, held["positions"], strict=False))
    grown, longest = found["peak"] - found["before"], max(found["longest"], held["longest"])
    findings.say(f"join: {records} records and {records} streams, at a seed peer, which a new peer joins")
    findings.say(f"  joined after {found['took']:.2f} s")
    findings.say(f"  new peer's directory: {same} matching records, {found['alive']} alive; {level} matching positions")
    findings.say(
        f"  the new peer read {found['lines']} lines, {found['read'] / MIB:.2f} MiB;"
        f" the seed read {held['lines']} lines, {held['read'] / MIB:.2f} MiB;"
        f" the longest line: {longest:,} bytes of {LAN.line_max:,}"
    )
    findings.say(
        f"  its memory: {found['before'] / MIB:.1f} MiB before, {found['peak'] / MIB:.1f} at most;"
        f" maximum event loop lag {found['stall'] * 1000:.0f} ms"
    )
    whole = same == len(known) == len(held["records"]) == records + 2
    findings.expect(whole, f"the directory is not complete: {same} of {records + 2} records")
    findings.expect(streams == held["positions"] and len(streams) == records, "the positions are not the same")
    findings.expect(longest < LAN.line_max, "a line reached the length limit")
    findings.expect_bound(found["stall"] < LAN.stall, f"the event loop lag exceeded {LAN.stall:g} s")
    allowed = records * JOIN_ENTRY + JOIN_ALLOWANCE
    findings.expect_bound(grown < allowed, f"its memory grew by {grown / MIB:.1f} MiB; {allowed / MIB:.1f} are allowed")


# --- message


def fit(node: Node, size: int) -> tuple[str, Prepared]:
    """Return a text and its prepared message, which has exactly `size` bytes.

    Raises:
        MessageTooBig: `size` exceeds the limit.
    """
    special = '"\\\n\t\x7füß€🎉'
    noise = hashlib.shake_256(special.encode()).hexdigest(size)
    text = special + noise[: size - node.prepare(special).size]
    return text, node.prepare(text)


def publish(size: int) -> None:
    """Run the worker that broadcasts a message of `size` bytes, and tries one that is a byte longer."""
    from twisted.internet import reactor

    node = Node(reactor, genesis=True)
    node.startService()

    def refusal() -> str:
        try:
            node.broadcast_prepared([fit(node, size + 1)[1]])
        except MessageTooBig as error:
            return str(error)
        return ""

    def say() -> None:
        text, prepared = fit(node, size)
        sent = time.time()
        node.broadcast_prepared([prepared])
        answer(text=text, size=prepared.size, sent=sent, refusal=refusal())

    answer(port=node.port)
    work(reactor, say)


def message(peers: Peers, findings: Findings, count: int) -> None:
    """Check that a message of the maximum size goes from a Node to `count` - 1 twistd peers."""
    size = LAN.message_max
    publisher = start_worker(peers, "publish", str(size))
    address = f"127.0.0.1:{answers(publisher, 1)[0]['port']}"
    readers = [peers.peer("--join", address, "--no-console") for _ in range(count - 1)]
    wait_until(lambda: all(len(reader.directory()) == count - 1 for reader in readers), "complete directories")
    for reader in readers:
        reader.wait("ready")  # a peer need not get what is sent before its join is complete
    publisher.say("now")
    said = answers(publisher, 2)[1]

    def arrived() -> bool:
        return all(reader.find("message") for reader in readers)

    # Duplicates would arrive through other neighbours, at the latest during anti-entropy.
    try:
        wait_until(arrived, "the message at every peer")
        time.sleep(2 * LAN.graft_timeout)
    except AssertionError as error:
        findings.expect(False, str(error))
    received = [reader.find("message") for reader in readers]
    findings.say(f"message: {said['size']:,} bytes as JSON, from one of {count} peers to the others")
    findings.say(f"  arrived at {sum(map(bool, received))} peers, {sum(map(len, received))} deliveries in total")
    latest = max((event["at"] for events in received for event in events), default=said["sent"])
    findings.say(f"  reached the last peer after {(latest - said['sent']) * 1000:.0f} ms")
    findings.say(f"  one byte more: {said['refusal'] or 'not refused'}")
    findings.expect(said["size"] == size, f"the message size is not {size:,} bytes")
    findings.expect(all(len(events) == 1 for events in received), "not every peer received the message exactly once")
    whole = all(event["message"] == said["text"] for events in received for event in events)
    findings.expect(whole, "a peer received different content")
    findings.expect(f"{size + 1} bytes" in said["refusal"], "one byte more is not refused, or the error is not clear")


# --- stopped-reader


WARM_UP = 3.0
"""Seconds of publishing before the reader is suspended, so that links and buffers reach a steady state."""
ALLOWANCE = 8 * MIB
"""The allowed memory growth beyond the log: link buffers, the --events buffer, and noise."""
MESSAGE = BATCH_OVERHEAD
"""The log overhead in bytes per message, if no other message is broadcast in the same millisecond."""
BUNDLE = 500
"""The log overhead in bytes per bundle: ids, a signature, field names, and Python objects."""
FRAGMENTATION, PUBLISHER_FRAGMENTATION = 1.25, 2.0
"""The allowed memory per byte of log, because temporary allocations between the bundles fragment the heap."""
MAX_LATENCY = 2.5
"""The maximum latency in seconds to the running peers. Detecting a dead link takes longer than this."""
CAUGHT_UP_AGE = 1.0
"""A peer has caught up when it receives messages younger than this, in seconds."""
SLOWER = 5
"""On a slow machine, both limits grow by this multiple of the latency before the reader was suspended."""
CATCH_UP = 60.0
"""The seconds within which the reader must catch up."""
EARLIEST, LATEST = LAN.probe_timeout + LAN.suspicion_timeout, 30.0
"""The earliest and latest time, in seconds, at which the suspended peer is declared failed.

An overdue probe raises the suspicion before its handshake times out, so the two timeouts overlap.
"""


@attrs.define
class MonitoredPeer:
    """A peer, with the numbered messages that it has received and its memory samples."""

    peer: TwistdPeer
    received: list[tuple[int, float, float]] = attrs.field(factory=list)
    """The number, arrival time and age of each message."""
    memory: list[float] = attrs.field(factory=list)
    """Samples in MiB. The first is taken when the reader is suspended."""
    over: float = 0.0
    """The peak memory beyond what the log accounts for, in MiB."""
    bundles: int = 0
    """The number of bundles that carried the messages."""
    _read: int = 0

    def poll_events(self) -> None:
        """Process new events, discarding the message texts to save memory in this process."""
        events = self.peer.events
        for event in itertools.islice(events, self._read, None):
            if event["event"] == "message":
                number = event["message"] = int(event["message"].partition(" ")[0])
                self.received.append((number, event["at"], event["at"] - event["time"]))
                self.bundles = event["seq"]
        self._read = len(events)

    def sample_memory(self, logged: float) -> None:
        """Sample the peer's memory. Its log accounts for `logged` MiB of growth since the first sample."""
        self.memory.append(memory(self.peer.popen.pid))
        self.over = max(self.over, self.memory[-1] - self.memory[0] - logged)

    def has(self, number: int) -> bool:
        """Return whether `number` is the last message received."""
        self.poll_events()
        return bool(self.received) and self.received[-1][0] == number


class StoppedReader:
    """The `stopped-reader` scenario. The first peer publishes, and the last peer is suspended."""

    def __init__(self, network: LiveNetwork, findings: Findings, peers: int, rate: float, size: int) -> None:
        genesis = network.start("--genesis", "--port", "0")
        for _ in range(peers - 1):
            network.start("--join", genesis.address, "--no-console")
        network.wait_settled()
        self.network, self.findings, self.size = network, findings, size
        self.watched = [MonitoredPeer(peer) for peer in network.alive]
        self.readers, self.stopped = self.watched[1:-1], self.watched[-1]
        self.publishing = LinePublisher(genesis, rate, size)
        self.logged = 0.0
        """The MiB added to each log since the reader was suspended."""
        self._said = self._bundles = 0
        self._late, self._level = MAX_LATENCY, CAUGHT_UP_AGE

    def sample_memory(self) -> None:
        """Sample every peer's memory, allowing for the log growth up to the retention limit."""
        messages, bundles = self.publishing.sent - self._said, self.readers[0].bundles - self._bundles
        logged = min(messages * (self.size + MESSAGE) + bundles * BUNDLE, LAN.retention_bytes) / MIB
        self.logged = logged
        for each in self.watched:
            each.sample_memory(logged * (PUBLISHER_FRAGMENTATION if each is self.watched[0] else FRAGMENTATION))

    def monitor_until(self, done: Callable[[], bool], what: str, timeout: float) -> None:
        """Monitor all peers until `done` returns True."""
        end = time.monotonic() + timeout
        while not done():
            assert time.monotonic() < end, f"not within {timeout:g} s: {what}"
            time.sleep(0.5)
            for each in self.watched:
                each.poll_events()
            self.sample_memory()

    def declared(self, event: str) -> bool:
        """Return whether every other peer has reported `event` for the suspended peer."""
        others = self.watched[:-1]
        return all(each.peer.find(event, peer=self.stopped.peer.peer) for each in others)

    def play(self, seconds: float, until_failed: bool) -> None:
        """Suspend and resume the reader, and wait until every peer has every message."""
        self.publishing.start()
        try:
            time.sleep(WARM_UP)
            wait_until(lambda: all(each.peer.find("message") for each in self.readers), "a message at every reader")
            begin = self._stop()
            if until_failed:
                self.monitor_until(lambda: self.declared("failed"), "the stopped reader declared failed", 60)
            else:
                self.monitor_until(lambda: time.time() >= begin + seconds, "the end of the pause", seconds + 60)
            resumed_at, failed = time.time(), self.declared("failed")
            self.stopped.peer.send_signal(signal.SIGCONT)
            missed = self.publishing.sent
            self._expect_within(CATCH_UP, lambda: len(self.stopped.received) > missed, "the reader caught up")
            if self.findings.checks_bounds:
                self._expect_within(CATCH_UP, lambda: bool(self._level_after(resumed_at)), "fresh messages")
        finally:
            self.publishing.end()
        self._expect_within(CATCH_UP, self._all_there, "the last message at every peer, and complete directories")
        self.report(begin, resumed_at, failed)

    def _stop(self) -> float:
        """Suspend the reader, and return the time."""
        for each in self.readers:
            each.poll_events()
        slower = SLOWER * max(age for each in self.readers for _, _, age in each.received)
        self._late, self._level = MAX_LATENCY + slower, CAUGHT_UP_AGE + slower
        self._said, self._bundles = self.publishing.sent, self.readers[0].bundles
        self.stopped.peer.send_signal(signal.SIGSTOP)
        begin = time.time()
        self.sample_memory()
        return begin

    def _expect_within(self, timeout: float, done: Callable[[], bool], what: str) -> None:
        try:
            self.monitor_until(done, what, timeout)
        except AssertionError as error:
            self.findings.expect(False, str(error))

    def _level_after(self, resumed_at: float) -> list[float]:
        """Return the seconds after its resumption at which the suspended peer received fresh messages."""
        self.stopped.poll_events()
        return [at - resumed_at for _, at, age in self.stopped.received if at >= resumed_at and age < self._level]

    def _all_there(self) -> bool:
        return all(each.has(self.publishing.sent - 1) for each in self.watched[1:]) and (
            self.network.directories_complete()
        )

    def report(self, begin: float, resumed_at: float, failed: bool) -> None:
        """Print the results and check the expectations."""
        say, expect, said = self.findings.say, self.findings.expect, self.publishing.sent
        bound, stood = self.findings.expect_bound, resumed_at - begin
        say(f"  stopped for {stood:.1f} s; {said} messages in all, {self.logged:.1f} MiB in a log since it was stopped")
        for each in self.watched:
            first, last = each.memory[0], each.memory[-1]
            role = {self.watched[0].peer: "publisher", self.stopped.peer: "stopped"}.get(each.peer, "reader")
            say(
                f"  {each.peer.name}, {role}: {first:.1f} MiB when it was stopped, {last:.1f} at the end,"
                f" {max(each.memory):.1f} at most; {each.over:.1f} above its log"
            )
            # While it catches up, the resumed reader may also fill its buffer of out-of-order bundles.
            allowance = ALLOWANCE + (LAN.early_bytes if each is self.stopped else 0)
            bound(each.over < allowance / MIB, f"{each.peer.name} takes more memory than its log explains")
        about = self.stopped.peer.peer
        links = [event for each in self.watched[:-1] for event in each.peer.find("link-down", peer=about)]
        ends = [f"{event['reason']} after {event['at'] - begin:.1f} s" for event in links]
        say(f"  its links, as closed by its neighbours: {', '.join(sorted(ends)) or 'none has ended'}")
        claims = [event["at"] - begin for each in self.watched[:-1] for event in each.peer.find("failed", peer=about)]
        when = f"after {min(claims):.1f} to {max(claims):.1f} s" if claims else "by no peer"
        say(f"  declared failed: {when}")
        bound(failed or stood < LATEST, f"it was not declared failed by all within {LATEST:g} s")
        expect(min(claims, default=LATEST) > EARLIEST, f"it was declared failed within {EARLIEST:g} s")
        bound(max(claims, default=0.0) < min(stood, LATEST) + self._late, "it was declared failed too late")
        ages = [age for each in self.readers for _, _, age in each.received]
        waits = [after[1] - before[1] for each in self.readers for before, after in itertools.pairwise(each.received)]
        say(
            f"  the seed readers: maximum latency {max(ages, default=0) * 1000:.0f} ms;"
            f" longest interval between messages: {max(waits, default=0) * 1000:.0f} ms"
        )
        bound(max(ages, default=self._late) < self._late, f"a message took longer than {self._late:.1f} s")
        level = self._level_after(resumed_at)
        behind = sum(at >= resumed_at for _, at, age in self.stopped.received if age >= self._level)
        when = f"caught up {level[0]:.2f} s after resuming" if level else "never caught up"
        say(f"  the stopped reader: {when}; it received {behind} messages late")
        for each in self.watched[1:]:
            numbers = [number for number, _, _ in each.received]
            expect(numbers == list(range(said)), f"{each.peer.name} did not receive every message once and in order")
            expect(not each.peer.find("gap"), f"{each.peer.name} reported a gap")


def stopped_reader(
    network: LiveNetwork,
    findings: Findings,
    peers: int,
    seconds: float,
    until_failed: bool,
    rate: float,
    size: int,
) -> None:
    """Check that a suspended reader does not affect the other peers, and catches up."""
    findings.say(f"stopped-reader: {peers} peers, of which one publishes {rate:g} messages a second of {size:,} bytes")
    StoppedReader(network, findings, peers, rate, size).play(seconds, until_failed)


# --- command line


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--no-bounds", action="store_true", help="report time and memory, but do not check them")
    commands = parser.add_subparsers(dest="command", required=True, metavar="join | message | stopped-reader")
    joining = commands.add_parser("join")
    joining.add_argument("--records", type=int, default=5000)
    large = commands.add_parser("message")
    large.add_argument("--peers", type=int, default=5)
    stopped = commands.add_parser("stopped-reader")
    stopped.add_argument("--peers", type=int, default=6)
    stopped.add_argument("--seconds", type=float, default=120.0, help="seconds for which the reader is suspended")
    stopped.add_argument(
        "--until-failed", action="store_true", help="resume once all other peers have declared the reader failed"
    )
    stopped.add_argument("--rate", type=float, default=200.0, help="messages per second")
    stopped.add_argument("--size", type=int, default=8192, help="message size in bytes")
    for worker in ("hold", "take", "publish"):
        commands.add_parser(worker).add_argument("number", type=int)
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command, and return 1 if an expectation failed."""
    options = parse(arguments)
    workers = {"hold": hold, "take": take, "publish": publish}
    if options.command in workers:
        workers[options.command](options.number)
        return 0
    findings = Findings(checks_bounds=not options.no_bounds)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        peers, network = Peers(folder), LiveNetwork(folder)
        try:
            if options.command == "join":
                join(peers, findings, options.records)
            elif options.command == "message":
                message(peers, findings, options.peers)
            else:
                stopped_reader(
                    network,
                    findings,
                    options.peers,
                    options.seconds,
                    options.until_failed,
                    options.rate,
                    options.size,
                )
        except AssertionError as error:
            findings.expect(False, str(error))
        finally:
            network.destroy()
            peers.destroy()
    return 1 if findings.faults else 0


if __name__ == "__main__":
    sys.exit(main())
