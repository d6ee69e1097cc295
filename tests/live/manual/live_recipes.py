"""Runs the commands and programs of the recipes and of similar guides, and compares their output with the pages.

`tests/examples/test_examples.py` checks that the pages show the example files unchanged. The job queue runs in
`live_services.py`, and the camera in `live_subscriptions.py`.
"""

import contextlib
import http.client
import json
import os
import re
import shlex
import shutil
import signal
import sqlite3
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.live.manual.live_examples import DOCS, page_block
from tests.live.manual.reader import finish
from tests.live.processes import TIMEOUT, Peers, Process, free_port, is_listening, wait_until
from twisted_p2p import Network

RECIPES = DOCS / "recipes"


def shown(recipe: str, text: str) -> str:
    """Return the first indented block of a recipe or guide that contains `text`, without its indentation."""
    (page,) = (*RECIPES.glob(f"{recipe}.md"), *DOCS.glob(f"guides/{recipe}.md"))
    prose = re.sub(r"(?ms)^```.*?^```$", "", page.read_text(encoding="utf-8"))
    block = next(block for block in re.findall(r"(?m)(?:^    .+\n)+", prose) if text in block)
    return re.sub(r"(?m)^    ", "", block)


def start(peers: Peers, line: str, *options: str) -> Process:
    """Start a command line of a recipe, with further options."""
    program, *arguments = (word.replace("docs/", f"{DOCS}/") for word in shlex.split(line))
    modules = {"p2p": ["-m", "twisted_p2p"], "uvicorn": ["-m", "uvicorn"], "python": []}
    command = [sys.executable, *modules[program]] if program in modules else [program]
    return peers.process(*command, *arguments, *options)


def test_array_program_prints_the_documented_output(peers: Peers) -> None:
    program = peers.process(sys.executable, "-c", page_block(DOCS / "guides/values.md", "## NumPy arrays"))
    assert finish(program) == shown("values", "float32")


def test_examples_of_the_concepts_form_a_program_that_prints_what_its_comments_say(peers: Peers) -> None:
    page = (DOCS / "guides/concepts.md").read_text(encoding="utf-8")
    source = "".join(re.findall(r"(?ms)^```py\n(.*?)^```$", page))
    printed = finish(peers.process(sys.executable, "-c", source))
    assert printed.splitlines() == re.findall(r"(?m)^print.*  # (.*)$", source)


@pytest.mark.nightly
def test_chat_of_the_web_workers_guide_reaches_the_clients_of_both_workers(peers: Peers) -> None:
    pytest.importorskip("channels")
    connect = pytest.importorskip("websockets.sync.client").connect
    (peers.folder / "chat.py").write_text(page_block(DOCS / "guides/web-workers.md"), encoding="utf-8")
    with contextlib.ExitStack() as stack:
        clients = []
        for line in shown("web-workers", "chat:application").splitlines()[:2]:
            start(peers, line, "--port", str(port := free_port())).wait_output("Uvicorn running")
            clients.append(stack.enter_context(connect(f"ws://127.0.0.1:{port}", open_timeout=TIMEOUT, proxy=None)))
        clients[0].send("hello")
        assert [client.recv(TIMEOUT) for client in clients] == ["hello", "hello"]


def test_collector_stores_each_reading_once_although_it_starts_late_and_all_programs_are_killed(peers: Peers) -> None:
    run_sensor, run_collector = shown("sensors", "sensor.py").replace("5050", str(free_port())).splitlines()
    sensors: list[tuple[str, Process]] = []

    def start_sensor(name: str) -> Process:
        sensor = start(peers, run_sensor.replace("cellar", name))
        sensors.append((name, sensor))
        sensor.wait_output("Stored")
        return sensor

    def collect_and_kill() -> None:
        taken = [(f"readings.{name}", text) for name, each in sensors for text in re.findall(r"d (\S+);", each.stdout)]
        collector = start(peers, run_collector)

        def lacking() -> Counter[tuple[str, str]]:
            with contextlib.closing(sqlite3.connect(peers.folder / "readings.db", timeout=TIMEOUT)) as database:
                rows = database.execute("SELECT topic, celsius FROM readings").fetchall()
            return Counter(taken) - Counter((topic, str(celsius)) for topic, celsius in rows)

        collector.wait_output("readings.")
        collector.wait_for(lambda: not lacking(), "all readings")
        collector.stop(signal.SIGKILL)
        assert "Gap" not in collector.stdout

    start_sensor("cellar").stop(signal.SIGKILL)
    cellar, roof = start_sensor("cellar"), start_sensor("roof")
    collect_and_kill()
    count = cellar.stdout.count("Stored")
    cellar.wait_for(lambda: cellar.stdout.count("Stored") > count, "a reading without a collector")
    cellar.stop(signal.SIGKILL)
    start_sensor("cellar")
    collect_and_kill()
    with contextlib.closing(sqlite3.connect(peers.folder / "readings.db")) as database:
        times = database.execute("SELECT time FROM readings WHERE topic = 'readings.roof' ORDER BY cursor").fetchall()
    assert times == sorted({*times})
    assert "Traceback" not in roof.stderr


def test_office_counts_each_sale_once_although_both_ends_are_killed(peers: Peers) -> None:
    run_office, run_till = shown("sales", "till.py").replace("5050", str(free_port())).splitlines()

    def query(name: str, statement: str) -> list[Any]:
        with contextlib.closing(sqlite3.connect(peers.folder / f"{name}.db", timeout=TIMEOUT)) as database, database:
            return database.execute(statement).fetchall()

    def sales(name: str) -> list[Any]:
        return query(name, "SELECT id, cents FROM sales ORDER BY id")

    for number in range(3):
        office, till = start(peers, run_office), start(peers, run_till)
        till.say("\n".join(map(str, range(1, 2000))))
        office.wait_for(lambda each=office: each.stdout.count("Stored") > 5, "sales at the office")
        till.wait_for(lambda each=till: each.stdout.count("Sold") > 5, "sales at the till")
        for program in [office, till][:: (-1) ** number]:
            program.stop(signal.SIGKILL)
    # The kills may have missed the two short windows: before a broadcast, and before its mark.
    query("front", "INSERT INTO sales VALUES ('never sent', 7, 0)")
    query("front", "UPDATE sales SET is_sent = 0 WHERE rowid = 1")
    office, till = start(peers, run_office), start(peers, run_till)
    office.wait_output("Stored never sent")
    assert sales("office") == sales("front")

    office.stop(signal.SIGKILL)
    till.say("100")
    till.wait_output("Sold")
    office = start(peers, run_office)
    office.wait_output(f"Total: {sum(cents for _, cents in sales('front'))}\n")
    assert "Gap" not in office.stdout


def test_device_gets_its_commands_through_kills_although_the_server_is_never_up_with_it(peers: Peers) -> None:
    run_carrier, run_server, run_device = shown("commands", "fleet.py").replace("5050", str(free_port())).splitlines()

    def run(line: str) -> tuple[Process, str]:
        program = start(peers, line)
        program.wait_output("This is")
        return program, program.stdout.split()[2]

    def has_sent_all(folder: Path) -> bool:
        status = json.loads(finish(start(peers, f"p2p status --json --data-dir {folder}")))
        is_idle = [(each["waiting"], each["running_for"], each["more_in_log"]) for each in status["consumers"]]
        return is_idle == [(0, None, False)] and not status["unsent"]["messages"]

    def wait_until_listed(server: Process, text: str) -> None:
        def is_listed() -> bool:
            before = len(server.stdout)
            server.say("?")
            server.wait_for(lambda: "outstanding" in server.stdout[before:], "the list")
            return text in server.stdout[before:]

        wait_until(is_listed, text)

    carrier = start(peers, run_carrier)
    server, server_id = run(run_server)
    server.stop(signal.SIGKILL)
    run_device = run_device.replace("SERVER_ID", server_id)
    device, device_id = run(run_device)
    device.stop(signal.SIGKILL)
    for command in "valve open", "valve closed":
        server, _ = run(run_server)
        server.say(f"{device_id} {command}")
        wait_until_listed(server, f"{command} - 0 of 1 have it, 1 waiting, 1 other has it\n1 outstanding")
        server.stop(signal.SIGKILL)
        device, _ = run(run_device)
        device.wait_output(f"Executing {command}")
        device.stop(signal.SIGKILL)
        # The kill may have preceded the result, which the next run then sends.
        device, _ = run(run_device)
        wait_until(lambda: has_sent_all(peers.folder / "pump"), "the result at the carrier")
        device.stop(signal.SIGKILL)
        server, _ = run(run_server)
        server.wait_output(f"Result from {device_id[:8]} done")
        wait_until_listed(server, "0 outstanding")
        server.stop(signal.SIGKILL)
    assert "valve" not in carrier.output


def test_candidates_agree_on_the_lowest_id_and_replace_a_killed_leader(peers: Peers) -> None:
    with Network(network="leader") as seed:
        started = [start(peers, shown("leader", "leader.py"), f"127.0.0.1:{seed.port}") for _ in range(3)]
        for each in started:
            each.wait_output(", on port")
        candidates = {re.findall(r"This is (\w+),", each.stdout)[0]: each for each in started}
        for _ in range(2):
            leader = min(candidates)
            for name, each in candidates.items():
                line = "This peer leads.\n" if name == leader else f"{leader} leads.\n"
                each.wait_for(lambda c=each, last=line: c.stdout.endswith(last), line)
            candidates.pop(leader).stop(signal.SIGKILL)


def test_raft_keeps_committing_while_a_peer_is_stalled_and_that_peer_catches_up(peers: Peers) -> None:
    def commit(process: Process) -> int:
        """Count once more. The first attempts may reach a leader that is stalled."""

        def attempt() -> re.Match[str] | None:
            lines = process.stdout.count("\n")
            process.say("")
            process.wait_for(lambda: process.stdout.count("\n") > lines, "a result")
            return re.search(r"Committed (\d+)\.\n\Z", process.stdout)

        return int(wait_until(attempt, "a commit")[1])

    create_key, run = shown("leader", "consensus.py").splitlines()
    finish(peers.process("sh", "-c", create_key))
    a = start(peers, run)
    b, c = (start(peers, run.replace(" a ", f" {name} "), address_of(a)) for name in "bc")
    for each in b, c:
        each.wait_output("to count.\n")
    numbers = [commit(c)]
    c.send_signal(signal.SIGSTOP)
    numbers += [commit(each) for each in (a, b) * 3]
    c.send_signal(signal.SIGCONT)
    numbers.append(commit(c))
    assert numbers == sorted({*numbers})
    c.end_input()
    assert c.wait_end() == 0 and "Traceback" not in a.stderr + b.stderr + c.stderr


def address_of(process: Process) -> str:
    return "127.0.0.1:" + process.wait_for(lambda: re.search(r"on port (\d+)\.", process.stdout), "its port")[1]


def test_shared_text_flows_past_a_stalled_peer_and_reaches_it_afterwards(peers: Peers) -> None:
    with Network(network="shared-text") as seed:
        run = "python docs/examples/shared_text.py"
        ann, bob, stalled = (start(peers, run, f"127.0.0.1:{seed.port}") for _ in range(3))
        stalled.say("zwölf")
        for each in ann, bob:
            each.wait_output("Text: zwölf \n")
        stalled.send_signal(signal.SIGSTOP)
        ann.say(*(words := [f"w{n}" for n in range(100)]))
        bob.wait_output(text := f"Text: zwölf {' '.join(words)} \n")
        stalled.send_signal(signal.SIGCONT)
        stalled.wait_output(text)
    assert "Traceback" not in ann.stderr + bob.stderr + stalled.stderr


def test_durable_jobs_complete_although_the_submitter_is_killed_before_and_during_the_work(peers: Peers) -> None:
    run_worker, run_submitter = shown("job-queue", "durable_jobs.py 1").splitlines()
    resume = run_submitter.partition(" 1 ")[0]
    first = start(peers, run_submitter)
    first.wait_output("6 pending")
    first.stop(signal.SIGKILL)
    second = start(peers, resume)
    start(peers, run_worker)
    second.wait_output("Job ")
    second.stop(signal.SIGKILL)
    assert int(finish(start(peers, resume)).split()[0]) < 6
    with contextlib.closing(sqlite3.connect(peers.folder / "jobs.db")) as database:
        rows = database.execute("SELECT number, result, error FROM jobs").fetchall()
    assert rows == [(number, number**2, None) for number in range(1, 7)]


@pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")
def test_javascript_worker_and_client_exchange_messages_with_python(peers: Peers) -> None:
    port, web = str(free_port()), str(free_port())

    def command(text: str, *options: str) -> Process:
        return start(peers, shown("other-languages", text).replace("8080", web), *options)

    peer = command("p2p run", "--genesis", "--port", port)
    peer.wait_output("The web page is at")
    worker = command("worker.mjs")
    worker.wait_output("Answering words.")
    client = command("client.mjs")
    client.wait_output(shown("other-languages", "orders.eu"))
    program = page_block(DOCS / "guides/other-languages.md")
    caller = peers.process(sys.executable, "-c", program.replace("join_network()", f"join_network('127.0.0.1:{port}')"))
    assert f"  # {finish(caller)}" in program
    client.wait_output(shown("other-languages", "orders.eu") + shown("other-languages", "orders.us"))
    peer.stop()
    worker.wait_end()
    client.wait_end()


@pytest.mark.skipif(not shutil.which("flock"), reason="needs flock(1)")
def test_restored_peer_keeps_its_id_and_recovers_the_message_that_its_backup_lacks(peers: Peers) -> None:
    run_genesis, run_shop = shown("backup", "p2p run").splitlines()
    port = str(free_port())
    start(peers, run_genesis, "--port", port).wait_output(" is up")

    def start_shop() -> Process:
        shop = start(peers, run_shop, "--join", f"127.0.0.1:{port}")
        shop.wait_output("Joined the network")
        return shop

    def shell(text: str) -> str:
        return finish(peers.process("sh", "-c", shown("backup", text)))

    first = start_shop()
    finish(start(peers, shown("backup", '"before the backup"')))
    assert shell("tar -czf") == "No backup was made.\n"
    first.stop(signal.SIGINT)
    assert shell("tar -czf") == ""
    assert (peers.folder / "shop.tar.gz").stat().st_mode & 0o077 == 0
    second = start_shop()
    finish(start(peers, shown("backup", '"after the backup"')))
    second.stop(signal.SIGINT)
    shell("tar -xzf")
    restored = start_shop()
    assert len({re.findall(r"(\w+) is up", each.stderr)[0] for each in (first, restored)}) == 1
    log = start(peers, shown("backup", "p2p follow"))
    log.wait_output("after the backup")
    assert re.findall(r"\w+ the backup\n", log.stdout) == shown("backup", "backup\n    after").splitlines(keepends=True)


HEALTH_CHECK = int(TIMEOUT)
"""Seconds that uvicorn waits for a worker's reply. It waits as long for a worker that dies during the check."""


class CacheServer:
    """The cache recipe under uvicorn, with one persistent connection to each worker process."""

    def __init__(self, peers: Peers) -> None:
        self.port = free_port()
        self.process = start(peers, shown("cache-invalidation", "--workers").splitlines()[-1], "--port", str(self.port))
        self.workers: dict[int, http.client.HTTPConnection] = {}

    def wait_for_starts(self, count: int) -> list[int]:
        """Wait until so many workers have started, and return their pids."""
        self.process.wait_for(
            lambda: self.process.stderr.count("startup complete") >= count, f"{count} starts", HEALTH_CHECK + TIMEOUT
        )
        self.process.wait_for(lambda: is_listening(self.port), "its port")  # a worker logs that line before listen()
        return [*map(int, re.findall(r"Started server process \[(\d+)]", self.process.stderr))]

    def connect(self, pid: int, others: list[int]) -> None:
        """Connect to one worker. The others share its listening socket, so they are suspended meanwhile."""
        with suspended(*others):
            self.workers[pid] = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)
            assert self.request(pid, "GET", "/prices/nothing") == {"detail": "Not Found"}

    def request(self, pid: int, method: str, path: str) -> Any:
        self.workers[pid].request(method, path)
        return json.load(self.workers[pid].getresponse())

    def wait_until_cached(self, price: int, *pids: int) -> None:
        """Wait until each of the workers returns this price of tea from its cache."""
        for pid in pids:
            wanted = {"price": price, "cached": True, "worker": pid}
            self.process.wait_for(lambda w=wanted: self.request(w["worker"], "GET", "/prices/tea") == w, str(wanted))


@contextlib.contextmanager
def suspended(*pids: int) -> Iterator[None]:
    """Suspend processes for the duration of the block."""
    processes = [psutil.Process(pid) for pid in pids]
    for process in processes:
        process.suspend()
    try:
        wait_until(lambda: all(each.status() == psutil.STATUS_STOPPED for each in processes), "the suspension")
        yield
    finally:
        for process in processes:
            process.resume()


@pytest.fixture
def server(peers: Peers, monkeypatch: pytest.MonkeyPatch) -> Iterator[CacheServer]:
    # By default, uvicorn closes idle connections and kills unresponsive workers after 5 seconds.
    monkeypatch.setenv("UVICORN_TIMEOUT_KEEP_ALIVE", "600")
    monkeypatch.setenv("UVICORN_TIMEOUT_WORKER_HEALTHCHECK", str(HEALTH_CHECK))
    server = CacheServer(peers)
    yield server
    os.killpg(server.process.popen.pid, signal.SIGKILL)  # killing only uvicorn would leave its workers running
    for connection in server.workers.values():
        connection.close()


FLOOD = """
from twisted_p2p import Network
with Network(network="cache") as peer:
    peer.join_network()
    while True:
        peer.who_has(peer.broadcast_all(["coffee"] * 5000, topic="prices.changed")[-1])
"""


def test_cache_workers_drop_old_prices_after_a_write_a_pause_a_restart_and_a_gap(
    peers: Peers, server: CacheServer
) -> None:
    """The recipe's TTL exceeds the test's timeout, so only an invalidation can end a wait."""
    ann, bob, eve = pids = server.wait_for_starts(3)
    for pid in pids:
        server.connect(pid, [other for other in pids if other != pid])
    write, read = re.findall(r":8000([^'\s]+)", shown("cache-invalidation", "curl"))
    server.request(ann, "PUT", write)
    assert server.request(bob, "GET", read) == json.loads(shown("cache-invalidation", '"cached"')) | {"worker": bob}
    server.wait_until_cached(3, ann, bob, eve)

    with suspended(eve):
        server.request(bob, "PUT", "/prices/tea?price=4")
        assert server.request(bob, "GET", read)["price"] == 4
        server.wait_until_cached(4, ann, bob)
    server.wait_until_cached(4, eve)

    os.kill(ann, signal.SIGKILL)
    new = server.wait_for_starts(4)[-1]
    server.connect(new, [bob, eve])
    server.wait_until_cached(4, new)
    server.request(eve, "PUT", "/prices/tea?price=5")
    server.wait_until_cached(5, bob, eve, new)

    # No message names the tea, so only an overflow of the subscription clears it.
    with contextlib.closing(sqlite3.connect(peers.folder / "prices.db")) as database, database:
        database.execute("UPDATE prices SET price = 6")
    peers.process(sys.executable, "-c", FLOOD)
    server.process.wait_for(
        lambda: all(server.request(pid, "GET", read)["price"] == 6 for pid in (bob, eve, new)), "cleared caches"
    )
    assert "Traceback" not in server.process.stderr
