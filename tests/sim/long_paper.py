"""Runs the experiments of the papers on small networks."""

import json
import random
from functools import cache
from pathlib import Path
from unittest import mock

import attrs
import pytest
from twisted.trial.unittest import SynchronousTestCase

from tests.sim.test_paper import GOOD, needs_matplotlib
from twisted_p2p.sim.__main__ import main
from twisted_p2p.sim.paper import hyparview, plumtree, runner
from twisted_p2p.sim.paper.network_model import (
    FLOOD,
    PAPER,
    BroadcastMeasurement,
    PaperNetwork,
    build,
    components,
    distances,
    reconfigure,
    run_forked,
)
from twisted_p2p.sim.paper.tables import ResultTable

pytestmark = pytest.mark.nightly

PEERS = 60


def silent(what: str) -> None:
    """Ignore a progress message."""


@cache
def settled() -> PaperNetwork:
    """Return a cached, stabilised network."""
    return build(PEERS, 0, 3, FLOOD, silent)


class NetworkTests(SynchronousTestCase):
    """A small network with the settings of the papers."""

    def setUp(self) -> None:
        """Use the shared network. Tests modify it only in forked processes."""
        self.network = settled()

    def test_views_are_full_symmetric_connected_and_bounded(self) -> None:
        graph = self.network.graph()
        self.assertEqual(len(components(graph)), 1)
        self.assertGreater(sum(len(others) == 5 for others in graph.values()), 0.9 * PEERS)
        self.assertLessEqual(max(map(len, graph.values())), 5)
        known = [peer.core.membership.living for peer in self.network.world.running]
        self.assertLessEqual(max(known), 35)
        self.assertGreater(sum(known), 30 * PEERS)

    def test_flood_reaches_all_peers_by_shortest_paths_with_expected_payload(self) -> None:
        origin = self.network.random_peer()
        far = distances(self.network.graph(), origin)
        links = sum(map(len, self.network.graph().values()))
        result = run_forked(lambda: self.network.broadcast(origin))
        self.assertEqual((result.others, result.delivered, result.reliability), (PEERS - 1, PEERS - 1, 1.0))
        self.assertEqual((result.payload, result.last_hop), (links - PEERS + 1, max(far.values())))

    def test_second_broadcast_follows_tree_and_is_announced_on_lazy_links(self) -> None:

        def second() -> BroadcastMeasurement:
            reconfigure(self.network, PAPER)
            self.network.broadcast(self.network.random_peer(), 2000)
            before = self.network.frames["#FRONTIER"]
            result = self.network.broadcast(self.network.random_peer(), 2000)
            return attrs.evolve(result, control=self.network.frames["#FRONTIER"] - before)

        result = run_forked(second)
        links = sum(map(len, self.network.graph().values()))
        self.assertEqual((result.payload, result.redundancy), (PEERS - 1, 0.0))
        lazy = links // 2 - (PEERS - 1)
        self.assertTrue(lazy <= result.control <= 2 * lazy, (lazy, result.control))

    def test_mass_failure_reduces_first_flood_but_loses_no_message(self) -> None:
        [row] = [row for row in hyparview.reliability(self.network, silent)[0].rows if row[0] == 70]
        assert isinstance(row[5], float) and isinstance(row[6], float)
        self.assertLess(row[5], 100)
        self.assertGreater(row[6], 98)
        self.assertEqual(row[7:9], (100.0, 100.0))

    def test_forked_experiment_leaves_network_unchanged_and_reports_failure(self) -> None:
        before = self.network.world.now, len(self.network.world.running)
        run_forked(lambda: self.network.fail(0.5))
        self.assertEqual((self.network.world.now, len(self.network.world.running)), before)
        with mock.patch("sys.stderr"):
            self.assertRaises(RuntimeError, run_forked, lambda: 1 // 0)

    def test_tables_are_complete_reproducible_and_print_their_notes(self) -> None:
        self.patch(plumtree, "CHURN_SECONDS", 4)
        self.patch(plumtree, "CYCLES", 10)

        def figures() -> list[ResultTable]:
            network = attrs.evolve(self.network, rng=random.Random(1))
            lasting = (plumtree.failures(network, silent), plumtree.churn(network, silent))
            return [hyparview.properties(network), *plumtree.counts(network, silent), *lasting]

        tables = run_forked(figures)
        self.assertEqual([table.text() for table in tables], [table.text() for table in run_forked(figures)])
        for table in tables:
            for row in table.rows:
                self.assertEqual(len(row), len(table.columns), table.name)
            for note in table.notes:
                self.assertIn(" ".join(note.split()), " ".join(table.text().split()))


class OutputTests(SynchronousTestCase):
    """Tables as Markdown, JSON and plots."""

    @needs_matplotlib
    def test_paper_command_writes_all_outputs_and_exits_with_1_on_missed_target(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        words = ["paper", "--json", str(folder / "f.json"), "--plots", str(folder / "plots")]
        for tables, code, last in (
            (GOOD, 0, "All results meet their targets."),
            ([*GOOD[:-1], attrs.evolve(GOOD[-1], rows=((17, 10.0, 3),))], 1, "NOT REACHED 17 peers, 10.0 % loss"),
        ):
            with (
                mock.patch.object(runner, "run", return_value=tables),
                mock.patch("builtins.print") as printed,
            ):
                self.assertEqual(main(words), code)
            text = [str(call.args[0]) for call in printed.call_args_list if not call.kwargs]
            self.assertIn(last, text[-1])
        self.assertEqual(
            set(json.loads((folder / "f.json").read_text(encoding="utf-8"))), {table.name for table in GOOD}
        )
        self.assertIn("hyparview_healing_cycles_until_healed.svg", [path.name for path in (folder / "plots").iterdir()])
