"""Once a piece of work has ended, a peer's tables and timers are back to their size before it.

To cover a new feature, add a test that uses it. If a table keeps its entries on purpose, name it in that test.
"""

from pathlib import Path

import attrs
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.protocol import Factory, Protocol
from twisted.trial.unittest import SynchronousTestCase

from tests.census import census
from tests.nodes.folders.trees import write_tree
from tests.systems import skip_fsync
from twisted_p2p import LAN, TunnelClientEndpoint, TunnelServerEndpoint
from twisted_p2p.testing import MemoryNetwork

CONFIG = attrs.evolve(LAN, retention_age=30.0)
QUIET_TIME = 150

# Tables that outlast this time on purpose, and have a size limit or a longer expiry.
STREAMS = """
    MemoryLog._streams MemoryLog._spared _StreamBuffer.lines _StreamBuffer.numbers _StreamBuffer.seqs
    StreamPositions._at StreamPositions._epochs SavedState.positions SavedState.values SenderOrder.newest
    OriginShares._usages OriginShares._grown OriginUsage.streams BucketDigest._keys BucketDigest._hashes
    BroadcastTree._marks BroadcastTree._marked_links RouteTable._routes RouteTable._ring StreamSources.last_link
    LinkFlow.followed EagerPush._sizes SentMessages._sent SentMessages._sorted SentMessages._batches
"""
"""The position and route of each stream, and its last bundles."""
PULLED_STREAMS = """
    BroadcastTree._graft_counts StreamSources._served PullClient._kept Uplink._samples Uplink._confirmed Uplink._own
    LinkFlow.served LinkFlow.paid_from LinkFlow.standing
"""
REQUESTS = """
    RequestServer._cache RequestServer._seen _SeenRequests.last Waves._ended Polls._seen DeliveredPolls._names
    SavedState.values SourceTable._features
"""
"""What identifies a duplicate request, and how fast each source was."""
SERVICES = """
    ServiceBalancer._services WorkerTable.workers Worker.overdue CallBacklog._durations StreamServer._closing
    PeerDirectory._subscribers
"""
DICTIONARIES = """
    RecordTable.kept RecordTable.opened StoredHashes._roots StoredHashes._sums RepairState.unchecked
    DictionaryAntiEntropy._previous DictionaryAntiEntropy._reconciled CallbackRegistry._by_kind LogWaiters.waiting
    LogIndexer._on_timer() DictionaryRegistry._on_timer() MissedChanges._keys
"""
"""A peer keeps and repairs a closed dictionary."""
TRANSFERS = """
    FetchHistory._done FileReceipts._notices FileServer._proposals IndexCache._by_peer TargetDisks._known
    TrafficMeter.sent TrafficMeter.received TrafficMeter.uploads TrafficMeter.downloads TrafficMeter.history
    RestartState.revisions PeerDirectory._subscribers
"""
POSITIONS = """
    Resumptions._claims Resumptions._new Resumptions._released PositionDirectory._known PositionDirectory._equal
    _EqualPositions.open PatternIndex._children PatternIndex._values ConsumerRecords.by_key MemoryPositions._chunks
    PositionTable._slots PositionTable._free PositionTable._numbers PositionTable._positions
    FirstCursors._seen FirstCursors._by_topic FirstCursors._by_prefix
"""
"""A closed subscription keeps its position for the next one, and a run remembers where its topics begin."""
DEPARTED_PEERS = """
    Membership.entries Membership._departed MemoryLog._peers Screening._met PenaltyTracker._former_links
    DialTracker._backoffs FadeTolerance._least_rtts Shortfalls._notes _Note.positions TokenBuckets._full_at
"""


class StateEndsTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork(config=CONFIG, latency=(0.01, 0.02))
        self.nodes = self.ann, self.bob, self.cid = [self.network.node() for _ in range(3)]
        self.network.settle()
        self.network.advance(5)
        self.before = census(self.network.world, self.nodes)

    def finish(self, *calls):
        """Wait for the calls, and return how many have succeeded."""
        results = self.network.result(DeferredList([*calls], consumeErrors=True))
        return sum(is_success for is_success, _ in results)

    def assert_ended(self, *kept):
        self.network.advance(QUIET_TIME)
        grown = census(self.network.world, self.nodes) - self.before
        allowed = " ".join(kept).split()
        self.assertEqual({name: size for name, size in grown.items() if name not in allowed}, {})

    def test_entry_or_timer_that_outlasts_the_work_is_found(self):
        self.ann.shell.core.turn.timers.after(2 * QUIET_TIME, print)
        self.ann.shell.clock.callLater(2 * QUIET_TIME, repr)
        self.ann.on_message(bool)
        grown = census(self.network.world, self.nodes) - self.before
        self.assertLessEqual({"print()", "repr()", "CallbackRegistry._by_kind"}, {*grown})

    def test_broadcasts_and_receipts(self):
        subscription = self.bob.subscribe("t", bool)
        for size in 1, 100_000, 100_000, 1:
            sent = self.network.result(self.ann.broadcast("x" * size, "t"))
        self.assertEqual(self.finish(self.ann.who_has(sent), self.cid.when_caught_up()), 2)
        subscription.close()
        self.assert_ended(STREAMS, PULLED_STREAMS, REQUESTS, POSITIONS)

    def test_requests_that_succeed_fail_time_out_or_are_cancelled(self):
        handlers = {"ok": lambda _: "x" * 50_000, "silent": lambda _: Deferred(), "items": lambda _: iter(range(99))}
        for topic, handler in handlers.items():
            self.bob.on_direct(handler, topic)

        async def read(stream):
            return [each async for each in stream]

        calls = []
        for topic in "ok", "silent", "none":
            calls += [self.ann.ask(self.bob.id, 0, topic, 2), self.ann.ask_any(0, topic, 2)]
            calls += [self.ann.ask_all(0, topic, 2), self.ann.ask(self.bob.id, 0, topic)]
            calls[-1].cancel()
        for stream in self.ann.ask_stream(self.bob.id, 0, "items"), self.ann.ask_any_stream(0, "items"):
            calls.append(Deferred.fromCoroutine(read(stream)))
        self.assertEqual(self.finish(*calls), 7)
        for handler in handlers.values():
            self.bob.remove_callback(handler)
        self.assert_ended(REQUESTS, SERVICES)

    def test_direct_messages_in_a_cycle(self):
        pairs = (self.ann, self.bob), (self.bob, self.ann)
        handlers = [
            node.on_direct(lambda each, node=node: each.value and node.send(each.origin, each.value - 1))
            for node, _ in pairs
        ]
        self.assertEqual(
            self.finish(*(node.send(to.id, 3, wait=wait) for node, to in pairs for wait in (True, True, False))), 6
        )
        self.network.advance(5)
        for (node, _), handler in zip(pairs, handlers, strict=True):
            node.remove_callback(handler)
        self.assert_ended(REQUESTS, "DeadlockBreaker._seen DeadlockBreaker._cycles")

    def test_closed_dictionary(self):
        self.ann.dictionary("d").update(a=1, b=2)
        self.assertEqual(
            self.finish(self.bob.dictionary("d").when_complete(), self.ann.dictionary("d").who_has("b")), 2
        )
        for node in self.ann, self.bob:
            node.dictionary("d").close()
        self.assert_ended(STREAMS, REQUESTS, DICTIONARIES)

    def test_unshared_file_and_folder(self):
        skip_fsync(self)
        root = Path(self.mktemp()).resolve()
        write_tree(root / "source", {"small": b"1", "large": bytes(300_000)})
        for number, content in enumerate((b"x" * 300_000, root / "source")):
            shared = self.network.result(self.ann.share(content))
            self.assertEqual(
                self.finish(*(node.fetch(shared, root / f"{node.id}{number}") for node in self.nodes[1:])), 2
            )
            for node in self.nodes:
                node.unshare(shared)
        self.assert_ended(REQUESTS, TRANSFERS)

    def test_group_that_all_members_have_left(self):
        groups = [node.group("g") for node in self.nodes[:2]]
        for group in groups:
            group.startService()
            self.network.result(group.join_network())
        self.assertEqual(self.finish(groups[0].broadcast(1)), 1)
        self.assertEqual(self.finish(*(group.leave() for group in groups)), 2)
        self.assert_ended("DirectMessaging._own")

    def test_closed_tunnel(self):
        factory = Factory.forProtocol(Protocol)
        port = self.successResultOf(TunnelServerEndpoint(self.ann, "t", allow=[self.bob.id]).listen(factory))
        client = self.network.result(TunnelClientEndpoint(self.bob, self.ann.id, "t").connect(factory))
        client.transport.write(bytes(300_000))
        client.transport.loseConnection()
        self.assertEqual(self.finish(TunnelClientEndpoint(self.cid, self.ann.id, "t").connect(factory)), 0)
        port.stopListening()
        # The status reports the bytes of ended connections, for up to `MAX_TOTALS` tunnels and peers.
        self.assert_ended(REQUESTS, "DirectMessaging._own RepeatFilter._lines TunnelTable.ended_bytes")

    def test_peers_that_leave_or_crash(self):
        leaver, crasher = self.network.node(), self.network.node()
        self.network.settle()
        self.assertEqual(self.finish(leaver.broadcast(1), crasher.broadcast(1)), 2)
        self.network.result(leaver.stopService())
        self.network.kill(crasher)
        self.assertEqual(self.finish(self.ann.ask(crasher.id, 0)), 0)
        self.assert_ended(STREAMS, DEPARTED_PEERS)
