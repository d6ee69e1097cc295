"""Tests for the benchmarks' bookkeeping and reports."""

import argparse
import io
import math
from contextlib import redirect_stderr
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from tests.bench import footprint, headline, meters, swarm
from tests.bench.network import percentile
from tests.bench.results.ledger import Ledger, text
from tests.bench.results.report import comparison, format_ratio, medians_of, ratio_with_range, spread, tables, write
from tests.bench.results.steadiness import parse_with_spread_limit, require_steady, samples_of, spread_percent
from tests.bench.systems import System


class LedgerTests(SynchronousTestCase):
    """Tests for the delivery checks of `Ledger`."""

    def test_ordered_messages_are_accepted_per_publisher_and_across_resets(self) -> None:
        ledger = Ledger()
        ledger.take("a", [text(0, 100), text(1, 100)])
        ledger.take("b", [text(0, 100)])
        self.assertEqual((ledger.got, ledger.wrong), (3, 0))
        ledger.reset(timed=False)
        ledger.take("a", [text(2, 100)])
        self.assertEqual((ledger.got, ledger.wrong), (1, 0))

    def test_early_duplicate_or_reordered_messages_count_as_wrong(self) -> None:
        for numbers in ([1], [0, 0], [0, 2], [1, 0]):
            ledger = Ledger()
            ledger.take("a", [text(number, 100) for number in numbers])
            self.assertEqual(ledger.wrong, 1, numbers)

    def test_payload_has_the_requested_size_and_yields_its_latency(self) -> None:
        ledger = Ledger()
        ledger.reset(timed=True)
        made = text(0, 100)
        self.assertEqual(len(made), 100)
        ledger.take("a", [made])
        self.assertTrue(0 <= ledger.delays["a 0"] < 60)


class SystemTests(SynchronousTestCase):
    """Tests for parsing the name of a `System`."""

    def test_options_in_the_name_select_the_features(self) -> None:
        usual, none = System("ours"), System("bare:plaintext,memory,unsigned")
        self.assertEqual((usual.kind, usual.tls, usual.signed, usual.synchronous), ("ours", True, True, "NORMAL"))
        self.assertEqual((none.kind, none.tls, none.signed, none.synchronous), ("bare", False, False, None))
        self.assertEqual(System("ours:full@main").synchronous, "FULL")

    def test_unknown_system_or_option_is_rejected(self) -> None:
        for name in ("theirs", "ours:fast"):
            self.assertRaises(ValueError, System, name)


ROWS = [
    {"round": number, "scenario": "one", "system": system, "cpu_us": cpu, "lost": 0}
    for number, cpus in enumerate(((2.0, 4.0), (3.0, 3.0), (2.0, 5.0)))
    for system, cpu in zip(("bare", "ours"), cpus, strict=True)
]


class ReportTests(SynchronousTestCase):
    """Tests for the result tables."""

    def test_median_spread_and_percentile_are_computed_correctly(self) -> None:
        self.assertEqual(medians_of(ROWS, "one", "ours")["cpu_us"], 4.0)
        self.assertEqual(spread(ROWS, "one", "ours", "cpu_us"), 0.5)
        self.assertEqual(percentile([1.0, 2.0, 3.0, 4.0], 50), 3.0)
        self.assertEqual(percentile([1.0], 99), 1.0)

    def test_ratio_has_two_digits(self) -> None:
        ratios = [format_ratio(value) for value in (0.623, 0.996, 1.594, 9.97, 61.39, math.nan)]
        self.assertEqual(ratios, ["0.62", "1.0", "1.6", "10", "61", "–"])

    def test_ratio_pairs_the_rounds_and_is_a_tie_if_they_disagree(self) -> None:
        self.assertEqual(ratio_with_range([1, 6, 7], [2, 10, 10]), "0.60 (0.50–0.70)")
        self.assertEqual(ratio_with_range([9, 12, 13], [10, 10, 10]), "tie (0.90–1.3)")
        self.assertEqual([ratio_with_range([3], other) for other in ([2], [0], [])], ["1.5", "–", "–"])

    def test_table_shows_the_ratio_to_the_baseline(self) -> None:
        self.assertIn("| ours | 4 | 50 % |\n| *ratio to bare* | tie (1.0–2.5) |  |", tables(ROWS, "bare"))

    def test_table_has_a_column_for_lost_messages_if_any_were_lost(self) -> None:
        self.assertIn("| ours | 4 | 7 | 50 % |", tables([{**row, "lost": 7} for row in ROWS], "bare"))

    def test_comparison_pairs_the_systems_by_round(self) -> None:
        self.assertIn("| one | CPU µs | 2 | 4 | 2.000 | 1.000 to 2.500 |", comparison(ROWS, "bare", "ours"))

    def test_write_replaces_the_text_between_markers_idempotently(self) -> None:
        with TemporaryDirectory() as folder:
            page = Path(folder) / "page.md"
            page.write_text("before\n<!-- this: begin -->\nold\n<!-- this: end -->\nafter\n", encoding="utf-8")
            for _ in range(2):
                write(f"{page}:this", "new\n", "3 rounds.")
            self.assertEqual(
                page.read_text(encoding="utf-8"),
                "before\n<!-- this: begin -->\n\nnew\n\n3 rounds.\n\n<!-- this: end -->\nafter\n",
            )
            self.assertRaises(ValueError, write, f"{page}:that", "new\n", "3 rounds.")

    def test_write_to_a_folder_needs_exactly_one_page_with_the_markers(self) -> None:
        with TemporaryDirectory() as folder:
            for name, mark in ("a", "this"), ("b", "twice"), ("c", "twice"):
                Path(folder, f"{name}.md").write_text(
                    f"<!-- {mark}: begin -->\n<!-- {mark}: end -->\n", encoding="utf-8"
                )
            write(f"{folder}:this", "new", "3 rounds.")
            self.assertIn("new", Path(folder, "a.md").read_text(encoding="utf-8"))
            for mark in "twice", "missing":
                self.assertRaises(ValueError, write, f"{folder}:{mark}", "new", "3 rounds.")


class SteadinessTests(SynchronousTestCase):
    """`--write` accepts only a run whose rounds agree."""

    def parse(self, *arguments: str) -> argparse.Namespace:
        parser = argparse.ArgumentParser()
        parser.add_argument("--rounds", type=int, default=3)
        parser.add_argument("--write")
        with redirect_stderr(io.StringIO()):
            return parse_with_spread_limit(parser, arguments)

    def test_refusal_names_only_the_figures_above_the_limit(self) -> None:
        samples = {"steady": [85.0, 100.0, 115.0], "disturbed": [100.0, 100.0, 140.0]}
        text = str(self.assertRaises(SystemExit, require_steady, self.parse("--write", "docs"), samples))
        self.assertEqual(text.splitlines()[1:], ["  disturbed: ±20 %"])

    def test_limit_can_be_raised_and_applies_only_with_write(self) -> None:
        samples = samples_of(ROWS, ("system",), ("cpu_us", "absent"))
        self.assertEqual(samples, {"bare cpu_us": [2.0, 3.0, 2.0], "ours cpu_us": [4.0, 3.0, 5.0]})
        require_steady(self.parse(), samples)
        require_steady(self.parse("--write", "docs", "--max-spread", "25"), samples)
        self.assertRaises(SystemExit, require_steady, self.parse("--write", "docs", "--max-spread", "24"), samples)

    def test_write_with_too_few_rounds_is_refused_before_the_run(self) -> None:
        self.assertRaises(SystemExit, self.parse, "--write", "docs", "--rounds", "2")
        self.assertEqual(self.parse("--write", "docs", "--rounds", "1", "--max-spread", "inf").rounds, 1)

    def test_timeout_or_zero_in_only_some_rounds_is_an_infinite_spread(self) -> None:
        rounds = ([1, 1, math.inf], [1, math.inf, math.inf], [0, 0, 1], [math.inf] * 3, [0] * 3)
        self.assertEqual([spread_percent(values) for values in rounds], [math.inf] * 3 + [0, 0])


class SwarmTests(SynchronousTestCase):
    """Tests for the table from which the swarm benchmark draws its plot."""

    def test_times_are_read_back_from_a_page(self) -> None:
        costs = {"case": "thin", "bound": 30.0, "first": 1.0, "copies": 1.0, "surplus": 0.0, "late_ms": 0.0}
        rows = [{**costs, "tool": "ours", "last": 40.5}, {**costs, "tool": "bt", "last": 1200.0}]
        times, details = swarm.report(rows, {"ours": "twisted_p2p", "bt": "libtorrent"})
        title = swarm.DEFAULT_CASES["thin"]
        expected = {"bound": {title: 30.0}, "twisted_p2p": {title: 40.5}, "libtorrent": {title: 1200.0}}
        self.assertEqual(swarm.read_times(f"# Title\n\n{times}\n\n{details}\n"), expected)
        self.assertRaises(SystemExit, swarm.read_times, details)


class HeadlineTests(SynchronousTestCase):
    """Tests for the tables of the performance page."""

    def test_table_shows_medians_half_ranges_and_our_figure_divided_by_the_other(self) -> None:
        table = headline.Table(("bare",), {"CPU": ("one", "cpu_us")})
        self.assertEqual(table.format(ROWS).splitlines()[-1], "| CPU | 4 ±25 % | 2 ±25 % | tie (1.0–2.5) |")

    def test_spread_is_checked_only_for_the_figures_that_a_table_shows(self) -> None:
        table = headline.Table((), {"CPU": ("one", "cpu_us")})
        self.assertEqual(table.samples(ROWS), {"ours one cpu_us": [4.0, 3.0, 5.0]})

    def test_latency_is_measured_before_any_bulk_load(self) -> None:
        tables = [table for table in headline.TABLES.values() if not table.has_delay]
        self.assertEqual(headline.scenarios_of(headline.OURS, tables), ["latency", "one", "all", "big"])
        self.assertEqual(headline.scenarios_of(headline.JETSTREAM, tables), ["latency", "one", "big"])


class FootprintTests(SynchronousTestCase):
    """Tests for the footprint tables."""

    def test_ratio_is_shown_unless_the_baseline_is_zero(self) -> None:
        rounds = {"ours": [[28.0, 0.5], [32.0, 0.5]], "bare": [[20.0, 0.0], [20.0, 0.0]]}
        made = footprint.table(["MiB", "%"], rounds, "bare")
        self.assertIn("| ours | 30 | 0.5 |\n| *ratio* | 1.5 (1.4–1.6) | – |\n| bare | 20 | 0 |", made)


class RevisionTests(SynchronousTestCase):
    """A table names a release only if that release was measured."""

    def setUp(self) -> None:
        self.patch(meters, "commit", lambda folder: "abc")
        self.checkout = Path(self.mktemp())
        (self.checkout / "docs/newsfragments").mkdir(parents=True)
        self.create("setup.cfg", "[metadata]\nversion = 1.0.0\n")
        self.create("docs/changelog.md", "# Changelog\n\n## 1.0.0 (2027-01-01)\n")

    def create(self, name: str, content: str) -> None:
        (self.checkout / name).write_text(content, encoding="utf-8")

    def test_checkout_is_a_release_until_it_has_a_news_fragment(self) -> None:
        self.assertEqual(meters.revision(self.checkout), "release 1.0.0")
        self.create("docs/newsfragments/+new.feature.md", "New.")
        self.assertEqual(meters.revision(self.checkout), "commit abc")

    def test_checkout_is_no_release_if_the_changelog_has_a_later_version(self) -> None:
        self.create("docs/changelog.md", "# Changelog\n\n## 2.0.0 (unreleased)\n\n## 1.0.0 (2027-01-01)\n")
        self.assertEqual(meters.revision(self.checkout), "commit abc")
