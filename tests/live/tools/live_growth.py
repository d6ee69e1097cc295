"""The measurements of growth that use real nodes."""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def run(*words):
    done = subprocess.run([sys.executable, "-m", *words], cwd=ROOT, capture_output=True, text=True, timeout=1_800)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_node_that_has_served_20000_clients_has_its_former_calls_and_memory():
    assert "20,000 clients" in run("tests.growth.clients")


def test_benchmark_of_known_peers_reports_their_memory():
    assert re.fullmatch(r"500 known peers: [\d.]+ KB each\n", run("tests.bench.known_peers", "--peers", "500"))
