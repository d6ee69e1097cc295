"""Keeps the figures of a disturbed run out of the documents."""

import argparse
import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import median

from tests.bench.results.report import Row

MAX_SPREAD = 15.0
"""The default limit in percent. Two figures with this spread still support a ratio below 0.74 or above 1.35."""
MIN_ROUNDS = 3
"""With fewer rounds, the median cannot discard an outlier."""


def parse_with_spread_limit(parser: argparse.ArgumentParser, arguments: Sequence[str] | None) -> argparse.Namespace:
    """Add `--max-spread` to a parser that has `--write` and `--rounds`, and parse. Exits on too few rounds."""
    parser.add_argument(
        "--max-spread",
        type=float,
        default=MAX_SPREAD,
        metavar="PERCENT",
        help="with --write: the limit for half the range of a figure's rounds; inf for none [default: %(default)g]",
    )
    options = parser.parse_args(arguments)
    if not options.max_spread >= 0:
        parser.error("--max-spread must be 0 or more.")
    if options.write and options.rounds < MIN_ROUNDS and math.isfinite(options.max_spread):
        parser.error(f"--write needs at least {MIN_ROUNDS} rounds, to check their spread.")
    return options


def spread_percent(values: Sequence[float]) -> float:
    """Return half the range of the values, in percent of their median.

    Equal values have no spread, even if all are timeouts (infinity). A timeout among other values has an infinite one.
    """
    lowest, highest, middle = min(values), max(values), abs(median(values))
    if lowest == highest:
        return 0.0
    return 50 * (highest - lowest) / middle if 0 < middle < math.inf else math.inf


def samples_of(rows: Iterable[Row], keys: Sequence[str], names: Sequence[str]) -> dict[str, list[float]]:
    """Return the rounds' values of the measurements `names`, for each combination of the fields `keys`."""
    samples: dict[str, list[float]] = {}
    for row in rows:
        for name in names:
            if not math.isnan(row.get(name, math.nan)):
                title = " ".join([*(str(row[key]) for key in keys if key in row), name])
                samples.setdefault(title, []).append(row[name])
    return samples


def require_steady(options: argparse.Namespace, samples: Mapping[str, Sequence[float]]) -> None:
    """Exit with 1 if the run has `--write`, and the rounds of a figure differ by more than `--max-spread`.

    Args:
        options: The result of `parse_with_spread_limit`.
        samples: The values of all rounds, by the title of their figure.
    """
    spreads = {title: spread_percent(values) for title, values in samples.items()}
    unsteady = [f"\n  {title}: ±{spread:.0f} %" for title, spread in spreads.items() if spread > options.max_spread]
    if options.write and unsteady:
        raise SystemExit(
            f"Not writing to {options.write}: these figures vary by more than ±{options.max_spread:g} %. "
            f"Repeat the run on an idle machine.{''.join(unsteady)}"
        )
