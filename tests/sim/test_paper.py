"""Tests for the experiments of the papers, and for the detection of results that miss their targets."""

from importlib.util import find_spec
from pathlib import Path
from unittest import mock, skipUnless

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.sim.__main__ import main
from twisted_p2p.sim.paper import hyparview, runner
from twisted_p2p.sim.paper.plots import draw
from twisted_p2p.sim.paper.tables import Cell, ResultTable

needs_matplotlib = skipUnless(find_spec("matplotlib"), "matplotlib is not installed; it is part of the dev extra.")


OURS = ("first message", "mean of 1,000", "connected", "at rest, of the connected")
GOOD = [
    ResultTable(
        "hyparview_graph",
        "",
        "",
        ("", "paper", "ours"),
        (
            ("average shortest path", 6.4, 6.4),
            ("payload received a flood", None, 40_000),
            ("twice the links, less the others", None, 40_000),
        ),
    ),
    ResultTable(
        "hyparview_reliability",
        "",
        "",
        ("failed %", *hyparview.RIVALS, *(f"ours: {what}" for what in OURS)),
        tuple((percent, *paper, 90.0, 99.8, 100.0, 100.0) for percent, paper in hyparview.PAPER_RELIABILITY.items()),
    ),
    ResultTable(
        "hyparview_healing",
        "",
        "",
        ("failed %", "paper", "ours"),
        tuple((p, 1, 1) for p in hyparview.PAPER_RELIABILITY),
    ),
    ResultTable(
        "plumtree_counts",
        "",
        "",
        ("", "ours: RMR"),
        (("flood", 3.0), ("one sender", 0.0), ("many senders", 0.04)),
    ),
    ResultTable("plumtree_hops", "", "", ("", "ours"), (("many senders, at most", 19),)),
    ResultTable("first_detection", "", "", ("peers", "mean, periods"), ((32, 1.9), (1000, 2.0))),
    ResultTable(
        "false_positives",
        "",
        "",
        ("paused members are", "for s", "then back for s", "local health", "at healthy members"),
        (("stopped", 16.0, 4.0, "without", 9), ("stopped", 16.0, 4.0, "with", 0), ("paper", None, None, "with", 5)),
    ),
    ResultTable("losses", "", "", ("peers", "loss, %", "live peers declared failed"), ((17, 10.0, 0), (17, 30.0, 9))),
]


class VerdictTests(SynchronousTestCase):
    """Results that miss their targets are reported."""

    def changed(self, name: str, row: int, column: int, cell: Cell) -> list[str]:
        """Return the verdicts for the good tables with one cell changed."""
        tables = list[ResultTable]()
        for table in GOOD:
            if table.name == name:
                rows = [list(cells) for cells in table.rows]
                rows[row][column] = cell
                table = attrs.evolve(table, rows=rows)
            tables.append(table)
        return runner.verdicts(tables)

    def test_results_that_meet_targets_pass(self) -> None:
        self.assertEqual(runner.verdicts(GOOD), [])

    def test_each_missed_target_is_reported_alone(self) -> None:
        for name, row, column, cell, words in (
            ("hyparview_graph", 0, 2, 6.0, "not a random graph"),
            ("hyparview_graph", 0, 2, 6.7, "not a random graph"),
            ("hyparview_graph", 1, 2, 40_001, "did not cross each link once"),
            ("hyparview_reliability", 4, 6, 99.4, "80 % failed: reliability is 0.60 below"),
            ("hyparview_reliability", 5, 8, 99.99, "90 % failed: at rest"),
            ("plumtree_counts", 1, 1, 0.011, "one sender"),
            ("plumtree_counts", 2, 1, 0.051, "many senders"),
            ("plumtree_hops", 0, 1, 21, "21 hops"),
            ("first_detection", 1, 1, 2.1, "1000 peers: a failure is suspected after 2.1 periods"),
            ("false_positives", 1, 4, 1, "1 false positives at healthy members"),
            ("losses", 0, 2, 1, "10.0 % loss: 1 live peers"),
        ):
            [found] = self.changed(name, row, column, cell)
            self.assertIn(words, found)

    def test_no_target_applies_at_95_percent_failures(self) -> None:
        self.assertEqual(self.changed("hyparview_reliability", 6, 6, 10.0), [])
        self.assertEqual(self.changed("hyparview_reliability", 6, 8, 10.0), [])


class OutputTests(SynchronousTestCase):
    """Tables as Markdown, JSON and plots."""

    def test_markdown_has_four_significant_digits_and_empty_cells(self) -> None:
        table = ResultTable("name", "Title", "where", ("a", "b"), ((1, 2.34567), ("x", None)), ("a note",))
        text = "### Title\n\nSource: where\n\n| a | b |\n| --- | --- |\n| 1 | 2.346 |\n| x |  |\n\n- a note"
        self.assertEqual(table.text(), text)

    def test_only_option_selects_the_parts(self) -> None:
        with mock.patch.object(runner, "run", return_value=GOOD[:1]) as run, mock.patch("builtins.print"):
            main(["paper", "--only", "tree", "--only", "detection"])
            main(["paper"])
        self.assertEqual([call.args[-1] for call in run.call_args_list], [["tree", "detection"], runner.PARTS])

    @needs_matplotlib
    def test_same_table_gives_identical_plot_file(self) -> None:
        one, two = Path(self.mktemp()), Path(self.mktemp())
        for path, again in zip(draw(GOOD, one), draw(GOOD, two), strict=True):
            self.assertEqual(path.read_bytes(), again.read_bytes())

    def test_too_few_peers_and_unwritable_file_are_reported(self) -> None:
        with mock.patch("sys.stderr"):
            self.assertRaises(SystemExit, main, ["paper", "--peers", "10"])
        unwritable = str(Path(self.mktemp(), "missing", "tables.json"))
        with mock.patch.object(runner, "run", return_value=GOOD), mock.patch("builtins.print") as printed:
            self.assertEqual(main(["paper", "--json", unwritable]), 1)
        self.assertIn(unwritable, str(printed.call_args_list[-1].args[0]))
