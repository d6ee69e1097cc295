"""State that other peers cause does not outlast its purpose."""

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import FIRST, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import LEVEL
from twisted_p2p.core.joining.restart_state import HOUSEKEEPING_INTERVAL
from twisted_p2p.core.protected_bundles import ProtectedBundles


def tables_with(key, component):
    """Return the names of the dicts that have `key`, in a component and in all components that it can reach."""
    found, seen, pending = [], set(), [("", component)]
    while pending:
        name, each = pending.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        if isinstance(each, dict):
            found += [name] if key in each else []
            pending += [(name, value) for value in each.values()]
        elif attrs.has(type(each)):
            fields = attrs.asdict(each, recurse=False)
            pending += [(f"{type(each).__name__}.{field}", value) for field, value in fields.items()]
    return sorted(found)


class ExpiryTests(SynchronousTestCase):
    def test_housekeeping_forgets_the_hosts_whose_rate_limits_have_recovered(self) -> None:
        stage = Stage()
        links = stage.core.links
        limits = links.inbound._rate, links.dials._resets, links.dials.limiter._per_range
        limits += stage.core.relay_server._request_rate_limit, stage.core.punching._relay_rate_limit
        limits += stage.core.relayed_messages._return_limit, stage.core.overlay._displacements
        limits += (stage.core.eager_push.new_streams._rate_limit,)
        for buckets in limits:
            buckets.take("203.0.113.1", stage.now)
        stage.pass_time(max(buckets.interval for buckets in limits) + 2 * HOUSEKEEPING_INTERVAL)
        self.assertEqual([buckets._full_at for buckets in limits], [{}] * len(limits))

    def test_stream_is_no_longer_protected_after_its_last_range(self) -> None:
        bundles, stream = ProtectedBundles(), ("a" * 64, 1)
        bundles.add_range(stream, range(1, 3), 100)
        self.assertIn(stream, bundles)
        bundles.remove_range(stream, range(1, 3))
        self.assertNotIn(stream, bundles)

    def test_replaced_stream_leaves_only_its_tombstone(self) -> None:
        stage, origin, neighbour = Stage(attrs.evolve(LAN, max_epochs=2)), Puppet(0x30), Puppet(0x10)
        neighbour.more, origin.epoch = f"p2p={LEVEL}", FIRST
        line = stage.befriend(neighbour)
        stage.befriend(Puppet(0x20)).congest()
        line.send(wire.Ages([(*origin.stream, [(2, 5_000)])]))
        line.send_lines(origin.bundle(1))
        line.send(wire.Ages([]))
        self.assertIn("LinkFlow.cursor", tables_with(origin.stream, stage.core.catchup))
        line.send_lines(*(origin.bundle(1, epoch=FIRST + later) for later in (1, 2)))
        left = {*tables_with(origin.stream, stage.core.catchup)}
        self.assertEqual(left - {"StreamSources.last_link"}, {"Tombstones.positions"})  # That cache has its own limit.

    def test_link_that_closes_during_its_baseline_and_initial_sync_leaves_no_state(self) -> None:
        stage = Stage(attrs.evolve(LAN, page=1))
        stage.befriend(Puppet(0x10))
        line = stage.meet(Puppet(0x20), baseline=False)
        line.become_neighbour()
        line.send(wire.GiveNodesInNetwork("", wire.History(), joining=1.0))
        self.assertIn("BaselineServer._joins", tables_with(line.number, stage.core.antientropy))
        line.close()
        self.assertEqual(tables_with(line.number, stage.core.antientropy), [])

    def test_closed_connections_leave_no_timers(self) -> None:
        stage = Stage()
        before = len(stage.core.turn.timers)
        stage.connect(Puppet(0x10)).close()
        stage.meet(Puppet(0x20), baseline=False).close()
        self.assertEqual(len(stage.core.turn.timers), before)
