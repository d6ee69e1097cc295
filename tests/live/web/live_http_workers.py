"""Runs docs/examples/worker.mjs against each kind of peer that serves the HTTP API. Skipped without Node.js."""

import shutil
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.live.processes import ROOT, TIMEOUT, Peers, Process, free_port
from twisted_p2p import AskError, Network

pytestmark = pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")

EXAMPLE = ROOT / "docs" / "examples" / "worker.mjs"
TOKEN = "0123456789abcdef0123456789abcdef"


def start_worker(peers: Peers, url: str, name: str = "worker") -> Process:
    worker = peers.process("env", f"P2P_TOKEN={TOKEN}", "node", EXAMPLE, url, name=name)
    worker.wait_output("Answering words.")
    return worker


@pytest.fixture
def caller() -> Iterator[Network]:
    with Network() as peer:
        yield peer


@pytest.mark.parametrize("launcher", ["twistd", "p2p run"])
def test_worker_answers_every_kind_of_request_until_its_peer_stops(
    peers: Peers, caller: Network, tmp_path: Path, launcher: str
) -> None:
    (tmp_path / "token").write_text(TOKEN)
    (tmp_path / "token").chmod(0o600)
    port, web = free_port(), free_port()
    options = "--genesis", "--port", str(port), "--web", str(web), "--web-token-file", str(tmp_path / "token")
    if launcher == "twistd":
        server: Process = peers.peer(*options)
    else:
        server = peers.process(sys.executable, "-m", "twisted_p2p", "run", *options)
    server.wait_output(f"http://127.0.0.1:{web}")
    caller.join_network("127.0.0.1", port)
    worker = start_worker(peers, f"http://127.0.0.1:{web}")

    # The long text spans several reads, which split its characters.
    assert caller.ask_any("grüße 🎉 " * 15_000, topic="words", timeout=TIMEOUT) == {"words": 30_000}
    ((peer, answer),) = caller.ask_all("a b", topic="words", timeout=TIMEOUT).items()
    assert answer == {"words": 2}
    with pytest.raises(AskError, match="Send a string"):
        caller.ask(peer, 7, topic="words", timeout=TIMEOUT)
    server.stop()
    assert worker.wait_end() == 1


def test_workers_of_a_programs_page_finish_all_jobs_although_one_is_killed(peers: Peers, caller: Network) -> None:
    with Network() as program, ThreadPoolExecutor(20) as threads:
        url = program.open_page()
        caller.join_network("127.0.0.1", program.port)
        doomed, _ = start_worker(peers, url, "doomed"), start_worker(peers, url)
        jobs = [
            threads.submit(caller.ask_any, "a " * n, topic="words", timeout=TIMEOUT, retry=True) for n in range(100)
        ]
        jobs[0].result()
        doomed.destroy()
        assert [job.result() for job in jobs] == [{"words": n} for n in range(100)]
