"""A peer that requests history gets it from the members that have it, even if all its neighbours have joined later."""

from twisted.logger import formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.conditions.versions import CHECKOUT, VersionedWorld, module_of
from twisted_p2p import History
from twisted_p2p.core.actions import HistoryUnreachable
from twisted_p2p.sim.scenario_helpers import broadcast_from
from twisted_p2p.testing import MemoryNetwork

MESSAGES = 20
ALL = History()


class GrownCase(SynchronousTestCase):
    """A few members start first. After their messages, others join without history."""

    version = CHECKOUT

    def setUp(self):
        self.world = VersionedWorld(1)

    def start(self, through=None, version=None, home="", history=None, **settings):
        version, number = version or self.version, len(self.world.peers)
        address = f"192.168.{number}.1" if home else f"30.1.{number}.1", 5050
        peer = self.world.add(address=address, home=home, **self.world._register(version, **settings))
        if history is not None:
            peer.history = module_of(version, "core.wire").History(history.age, history.count)
        peer.start()
        peer.join([(through or self.world.peers[0]).address] if number else [], genesis=not number)
        self.world.run(0.01 if history else 0.5)
        return peer

    def send(self, sender, count=MESSAGES):
        self.world.run(1)
        broadcast_from([sender], count)
        self.world.run(1)

    def grow(self, count=12):
        self.old = [*self.world.peers]
        self.young = [self.start() for _ in range(count)]
        self.world.run(3)

    def retire(self, peer):
        peer.leave()
        self.world.run(1)

    def join(self, through=None, history=ALL, **options):
        """Join through the youngest member. No old member is among the neighbours that are asked first."""
        new = self.start(through or self.young[-1], history=history, **options)
        self.warnings = []
        new.listeners.append(lambda event: isinstance(event, HistoryUnreachable) and self.warnings.append(event))
        self.avoid_old_members(new)
        began = self.world.now
        self.assertTrue(self.world.run_until(lambda: new.member_since is not None, 30))
        self.took = self.world.now - began
        self.linked = {link.peer for link in new.core.links.by_id.values()}
        self.world.run(5)
        return new

    def avoid_old_members(self, new):
        """Keep the random choice of neighbours from finding the history by luck."""
        old, overlay_class = {peer.peer for peer in self.old}, type(new.core.overlay)
        plain = overlay_class._is_unwanted

        def is_unwanted(overlay, peer):
            return plain(overlay, peer) or (overlay.own == new.peer and peer in old and not new.core.baseline.is_ready)

        self.patch(overlay_class, "_is_unwanted", is_unwanted)

    def assert_complete(self, new, count=MESSAGES):
        self.assertEqual([bundle.replayed for bundle in new.received], [True] * count)
        self.assertEqual((new.gaps, self.warnings), ([], []))

    def asked(self, new):
        return new.core.turn.counts["elders_asked"]


class ElderTests(GrownCase):
    def test_young_contact(self):
        self.start()
        self.send(sender := self.start())
        self.retire(sender)
        self.grow()
        self.assert_complete(self.join())
        self.assertLess(self.took, 1.5)

    def test_silent_elder_delays_the_join_briefly_if_an_older_member_has_answered(self):
        self.start(retention_count=2)
        silent = self.start(retention_count=2)
        self.send(sender := self.start(retention_count=2))
        self.grow(8)
        self.retire(sender)
        self.world.unplug(silent)
        self.assert_complete(self.join(), 2)
        self.assertLess(self.took, 4)

    def test_elder_offers_nothing_that_it_has_dropped_since_a_shared_lookup(self):
        self.send(hub := self.start(retention_count=5))
        self.start(retention_count=2)
        self.young, self.old = [self.start(retention_count=2) for _ in range(8)], [hub]
        self.world.run(10)
        first = self.start(self.young[-1], history=ALL, retention_count=2)
        self.assertTrue(self.world.run_until(lambda: first.member_since is not None, 5))
        first.leave()
        broadcast_from([hub], 3)
        self.assert_complete(self.join(), 5)

    def test_warning_is_logged(self):
        node, events = MemoryNetwork(1).node(), []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        for listener in node.shell.listeners:
            listener(HistoryUnreachable("ab" * 32, 3))
        self.assertIn("history may be incomplete: peer abababab and 2 more", formatEvent(events[-1]))


class ReturnTests(GrownCase):
    """A peer with `History()` returns as a new member, while an old member still retains what it has delivered."""

    def test_elder_does_not_repeat_delivered_messages(self):
        hub = self.start()
        returner = self.start(history=ALL, retention_age=30.0, departed_keep=30.0)
        self.world.run(3)
        self.send(hub)
        returner.kill()
        self.grow(6)
        self.world.run(130)
        self.send(hub, 3)
        returner.restart()
        self.assertTrue(returner.core.baseline.is_returning)
        self.avoid_old_members(returner)
        self.world.run(15)
        self.assertEqual([bundle.seq for bundle in returner.received], [*range(1, MESSAGES + 4)])
        self.assertEqual((returner.gaps, self.asked(returner)), ([], 0))


class StopTests(GrownCase):
    """A peer stops while it waits for the only holder, which is stalled."""

    def setUp(self):
        super().setUp()
        self.send(hub := self.start())
        self.grow(8)
        hub.freeze()
        self.new = self.start(self.young[-1], history=ALL)
        self.avoid_old_members(self.new)

    def stop_during_search(self):
        self.assertTrue(self.world.run_until(lambda: self.asked(self.new), 5))
        self.world.run(0.2)
        core, left = self.new.core, self.new.leave(is_volatile=True)
        self.assertTrue(self.world.run_until(lambda: left.called, 2))
        return core

    def test_stop_is_prompt_and_adopts_no_incomplete_baseline(self):
        self.assertFalse(self.stop_during_search().baseline.is_ready)

    def test_broadcast_from_before_the_join_is_handed_over(self):
        broadcast_from([self.new])
        self.stop_during_search()
        self.world.run(1)
        self.assertEqual([bundle.origin for bundle in self.young[0].received], [self.new.peer])
