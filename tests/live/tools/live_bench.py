"""Smoke tests that run the benchmarks in tests/bench with very small workloads."""

import json
import math
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.bench.broker import NOT_INSTALLED, is_nats_installed
from tests.live import netlab

ROOT = Path(__file__).resolve().parents[3]
SMALL = ["--peers", "3", "--rounds", "1", "--messages", "600", "--steady", "1"]
ANY_SPREAD = ["--max-spread", "inf"]


def copy_page(tmp_path: Path, name: str = "reference/performance.md") -> Path:
    """Return a copy of a page that the benchmarks write to, in a new folder."""
    (tmp_path / "docs").mkdir()
    return Path(shutil.copy(ROOT / "docs" / name, tmp_path / "docs"))


def marked(page: Path, mark: str) -> str:
    """Return the text between two markers."""
    text = page.read_text(encoding="utf-8")
    return text.partition(f"<!-- {mark}: begin -->")[2].partition(f"<!-- {mark}: end -->")[0]


def test_tunnel_benchmark_writes_a_row_for_each_figure(tmp_path: Path) -> None:
    if why_not := netlab.available() or ("" if shutil.which("ssh") else "ssh is not installed"):
        pytest.skip(why_not)
    page = copy_page(tmp_path, "development/measurements.md")
    command = [sys.executable, "-m", "tests.bench.tunnels", "--rounds", "1", "--seconds", "0.2", *ANY_SPREAD]
    done = subprocess.run(
        [*command, "--outage", "1", "--write", f"{page}:tunnels"], cwd=ROOT, capture_output=True, text=True, timeout=600
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("\n") == 13 and marked(page, "tunnels").lstrip().startswith(done.stdout)


def test_benchmark_of_full_logs_writes_a_row_for_each_burst_size_and_rate(tmp_path: Path) -> None:
    page = copy_page(tmp_path)
    command = [sys.executable, "-m", "tests.bench.full_logs", "--peers", "3", "--rounds", "1", "--seconds", "1"]
    command += ["--paced-seconds", "1"]
    command += ["--retention", "4000000", "--folder", str(tmp_path), "--write", f"{page}:full-logs", *ANY_SPREAD]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    rows = [line.split(" | ") for line in marked(page, "full-logs").splitlines() if line.startswith("|")]
    assert [row[0] for row in rows[2:]] == [
        "| saturated, 100 per turn",
        "| saturated, 1 per turn",
        "| paced, one sender",
        "| paced, one sender",
    ]
    assert [row[1] for row in rows[4:]] == ["40", "2"]
    assert "3 peers, logs of 4,000,000 bytes" in marked(page, "full-logs")


def test_benchmark_loses_nothing_and_reports_every_scenario(tmp_path: Path) -> None:
    """It prints a table per scenario and writes the figures as JSON, for twisted_p2p and for the bare relay."""
    file = tmp_path / "found.json"
    command = [sys.executable, "-m", "tests.bench", *SMALL, "--json", str(file), "--folder", str(tmp_path)]
    command += ["--scenarios", "latency", "all", "late"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    rows = json.loads(file.read_text())["rows"]
    played = {(row["scenario"], row["system"]) for row in rows}
    assert played == {("latency", "bare"), ("latency", "ours"), ("all", "bare"), ("all", "ours"), ("late", "ours")}
    for row in rows:
        assert row.get("lost", 0) == row.get("wrong", 0) == 0
        assert f"**{row['scenario']}**" in done.stdout
        assert all(row[name] > 0 for name in ("cpu_us", "p50_ms", "wire") if name in row)
    assert {row["scenario"] for row in rows if row.get("p99_ms", 0) >= row.get("p50_ms", 1)} == {"latency"}


@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not installed")
@pytest.mark.parametrize(("table", "case"), [("layers", "--megabytes=10"), ("layer-cpu", "--workers=2")])
def test_channel_layer_benchmark_writes_its_table(tmp_path: Path, table: str, case: str) -> None:
    page = copy_page(tmp_path)
    command = [sys.executable, "-m", "tests.bench.channel_layers", "--rounds", "1", "--messages", "20"]
    command += [case, "--write", f"{page}:{table}", *ANY_SPREAD]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert "1 rounds" in marked(page, table)


@pytest.mark.skipif(not is_nats_installed(), reason=NOT_INSTALLED)
def test_headline_benchmark_rewrites_its_published_tables_and_prints_the_other(tmp_path: Path) -> None:
    page = copy_page(tmp_path)
    command = [sys.executable, "-m", "tests.bench.headline", *SMALL, "--folder", str(tmp_path), "--write", str(page)]
    command += ANY_SPREAD
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    has_delay = not netlab.available()
    assert page.read_text(encoding="utf-8").count("3 peers, 1 round,") == 1 + has_delay
    assert "| bare relay |" in done.stdout
    rows = [json.loads(line) for line in done.stderr.splitlines() if line.startswith("{")]
    optional = ["zenoh"] if find_spec("zenoh") else []
    assert {row["system"] for row in rows} == {"ours", "bare", "nats", "nats:plaintext,memory", *optional}
    assert all(row["cpu_us"] > 0 and row["wire"] > 100 for row in rows if row["scenario"] != "turns")
    # The emulated delay is a lower bound: 10 ms for one hop, and 20 ms through a broker.
    delayed = {row["system"]: row["p50_ms"] for row in rows if row["scenario"] == "turns"}
    assert (delayed["ours"] >= 10 and delayed["nats"] >= 20) if has_delay else not delayed


@pytest.mark.skipif(not is_nats_installed(), reason=NOT_INSTALLED)
def test_payload_benchmark_shows_that_bytes_take_their_own_size(tmp_path: Path) -> None:
    page = copy_page(tmp_path, "development/measurements.md")
    command = [sys.executable, "-m", "tests.bench.payloads", "--peers", "2", "--rounds", "1", "--messages", "40"]
    command += ["--loads", "bytes, pipelining", "--write", str(page), *ANY_SPREAD]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert marked(page, "payloads").count("pipelining: ") == 1
    [wire] = [line.split(" | ")[2] for line in done.stdout.splitlines() if "wire bytes" in line]
    # Without a network namespace, the figure includes the traffic of other tests.
    assert 65_536 < int(wire.replace(",", "")) < (math.inf if "Cannot create" in done.stderr else 80_000)


@pytest.mark.skipif(not is_nats_installed(), reason=NOT_INSTALLED)
def test_request_benchmark_writes_the_selected_rows_of_each_api(tmp_path: Path) -> None:
    page = copy_page(tmp_path)
    command = [sys.executable, "-m", "tests.bench.rpc", "--rounds", "1", "--scale", "0.01"]
    command += ["--rows", "Node.ask:*", "Network.ask_any:50", "sustained", "--write", f"{page}:requests", *ANY_SPREAD]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    text = marked(page, "requests")
    rows = [line.split(" | ") for line in text.splitlines() if line.startswith("| `")]
    assert [(row[0], row[1] != "–") for row in rows] == [
        ("| `Node.ask`", True),
        ("| `Network.ask_any`", False),
        ("| `AsyncNetwork.ask_any`", True),
    ]
    assert "| 600 calls, 50 at once |" in text


def test_compare_reports_ratio_between_two_result_files(tmp_path: Path) -> None:
    rows = [{"round": n, "scenario": "one", "system": "ours", "cpu_us": 2.0 + n} for n in range(3)]
    files = [tmp_path / "before.json", tmp_path / "after.json"]
    for file, times in zip(files, (1, 2), strict=True):
        file.write_text(json.dumps({"rows": [{**row, "cpu_us": row["cpu_us"] * times} for row in rows]}))
    command = [sys.executable, "-m", "tests.bench", "--compare", *map(str, files)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[-1].endswith("| 3 | 6 | 2.000 | 2.000 to 2.000 |")


def test_growth_benchmark_shows_one_payload_frame_per_delivery() -> None:
    command = [sys.executable, "-m", "tests.bench.growth", "--peers", "12", "--known", "0"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    cells = [cell.strip() for cell in done.stdout.splitlines()[2].strip("|").split("|")]
    assert cells[:2] == ["12", "full"]
    assert 1.0 <= float(cells[4]) <= 1.1  # One bundle in 64 is flooded, to find quicker paths.


@pytest.mark.skipif(bool(netlab.available()), reason=str(netlab.available()))
def test_lines_benchmark_counts_at_least_one_upload_of_a_backlog() -> None:
    command = [sys.executable, "-m", "tests.bench.lines", "--parts", "backlog", "--peers", "3", "--scale", "0.2"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    rows = [json.loads(line) for line in done.stderr.splitlines() if line.startswith("{")]
    assert [row["uplink"] > 1 and math.isfinite(row["seconds"]) for row in rows] == [True, True]


def test_blocks_benchmark_writes_its_table(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("<!-- blocks: begin -->\n<!-- blocks: end -->\n", encoding="utf-8")
    command = [sys.executable, "-m", "tests.bench.blocks", "mixed-32", "--blocks", "1", "--max-spread", "inf"]
    command += ["--write", str(page)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert "| 200 kB, 32 peers, mixed lines |" in page.read_text(encoding="utf-8")


def test_indexer_benchmark_shows_that_a_start_reads_no_log_entry() -> None:
    command = [sys.executable, "-m", "tests.bench.indexer", "--messages", "1000", "--log-bytes", "200000"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count(" kB |") == 5 and done.stdout.endswith("| 0 |\n")


def test_sync_benchmark_shows_more_flushes_for_each_safer_setting(tmp_path: Path) -> None:
    if why_not := netlab.available() or ("" if Path("/dev/loop-control").exists() else "there are no loop devices"):
        pytest.skip(why_not)
    page = copy_page(tmp_path)
    command = [sys.executable, "-m", "tests.bench.syncs", "--rounds", "1", "--seconds", "4", *ANY_SPREAD]
    done = subprocess.run([*command, "--write", f"{page}:syncs"], cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    rows = [line.split(" | ") for line in marked(page, "syncs").splitlines()]
    flushes = {row[0].strip("| `"): row[2] for row in rows if len(row) == 4}
    off, normal, full = (float(flushes[setting].replace(",", "")) for setting in ("off", "normal", "full"))
    assert off < normal < full


def test_archive_benchmark_reads_what_it_has_written() -> None:
    command = [sys.executable, "-m", "tests.bench.archive", "--messages", "20000"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert "bytes per message" in done.stdout and "read in" in done.stdout
