"""A smoke test of the benchmark that compares two versions, with a very small workload."""

import subprocess
import sys
from pathlib import Path

from tests.bench.versions import consumer_cpu
from tests.released import PREVIOUS

ROOT = Path(__file__).resolve().parents[3]


def test_catch_up_is_measured_for_a_release_and_for_this_checkout() -> None:
    command = [sys.executable, "-m", "tests.bench.versions", "--rounds", "1", "--cases", "catch-up", "--behind", "50"]
    done = subprocess.run([*command, "--before", PREVIOUS.name], cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    head, _, *rows = [line.split(" | ") for line in done.stdout.splitlines() if line.startswith("|")]
    assert head[1:3] == [PREVIOUS.name, "this version"]
    assert [row[0] for row in rows] == [
        "| wait for the first missed message, ms",
        "| missed messages per second",
        "| longest delay of a fresh message, ms",
    ]


def test_networks_of_both_versions_take_turns() -> None:
    command = [
        sys.executable,
        "-m",
        "tests.bench.versions",
        "--before",
        PREVIOUS.name,
        "--cases",
        "bulk",
        "--peers",
        "2",
    ]
    sizes = ["--rounds", "1", "--repeats", "2", "--messages", "1000"]
    done = subprocess.run([*command, *sizes], cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert [line.split()[0] for line in done.stderr.splitlines()] == ["before", "after"] * 2
    assert "| bulk: deliveries per second |" in done.stdout


def test_start_of_twistd_is_measured_in_pairs() -> None:
    command = [sys.executable, "-m", "tests.bench.versions", "--before", PREVIOUS.name, "--cases", "twistd"]
    sizes = ["--rounds", "1", "--repeats", "1"]
    done = subprocess.run([*command, *sizes], cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert [line.split()[0] for line in done.stderr.splitlines()] == ["before", "after"]
    assert "| twistd: start-up CPU, s |" in done.stdout


def test_consumers_are_measured_in_each_api() -> None:
    for api, consumer in ("Network", "loop"), ("AsyncNetwork", "on_messages"), ("Node", "async-on_message"):
        assert consumer_cpu(str(ROOT), api, consumer, 100)[f"{api}, {consumer}: CPU µs per message"] > 0
