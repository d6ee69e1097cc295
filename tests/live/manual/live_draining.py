"""Restarts workers under load, with the programs and commands of the guides, and checks that no work is lost."""

import json
import re
import shutil
import signal
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path

import pytest

from tests.live.manual.live_recipes import shown
from tests.live.manual.reader import Guide, Machine
from tests.live.netlab import Lab, available
from tests.live.patient import DEFINE_PATIENT, PATIENT
from tests.live.processes import TIMEOUT, Peers, Process, wait_until
from twisted_p2p import Network

WORKER = """
import os, time
from twisted_p2p import Network

def square(request):
    os.write(1, b"started %d\\n" % request.value)
    time.sleep(0.3)
    return request.value**2

with Network(config=PATIENT) as worker:
    worker.on_direct(square, topic="jobs", concurrency=2)
    worker.join_network("127.0.0.1", {port})
{recipe}
"""


def test_recipe_for_sigterm_runs_each_job_once_while_busy_workers_are_replaced(peers: Peers) -> None:
    """There are more callers than slots, so each worker has running and waiting jobs when it gets the signal."""
    section = Guide("services").text.partition("## Draining a worker")[2].partition("\n## ")[0]
    recipe = "".join(re.findall(r"(?m)^    .*\n", section))
    numbers, responses, is_over = count(), {}, threading.Event()
    workers: list[Process] = []

    def start_worker() -> None:
        workers.append(peers.process(sys.executable, "-c", source))

    def submit() -> None:
        while not is_over.is_set():
            number = next(numbers)
            responses[number] = caller.ask_any(number, topic="jobs", timeout=TIMEOUT)

    with Network(genesis=True, config=PATIENT) as caller, ThreadPoolExecutor(8) as pool:
        source = DEFINE_PATIENT + WORKER.format(port=caller.port, recipe=recipe)
        start_worker()
        workers[0].wait_for(lambda: caller.peers, "the first worker")
        callers = [pool.submit(submit) for _ in range(8)]
        try:
            for has_copy in False, True, True:  # a wrapper such as `uv run` forwards a copy of the signal
                old = workers[-1]
                start_worker()
                workers[-1].wait_for(lambda: workers[-1].stdout.count("started") > 2, "its second round of jobs")
                old.send_signal(signal.SIGTERM)
                if has_copy:
                    time.sleep(0.05)
                    old.send_signal(signal.SIGTERM)
                # Python restores the default handler while it shuts down, so a late copy can change the exit code.
                assert old.wait_end() in ((0, -signal.SIGTERM) if has_copy else (0,))
                assert old.stderr == ""
        finally:
            is_over.set()
        for each in callers:
            each.result()
    started = sorted(int(number) for each in workers for number in re.findall(r"started (\d+)", each.stdout))
    assert started == [*range(next(numbers))]
    assert responses == {number: number**2 for number in started}


CLIENT = """
import itertools, json, os, sys, threading, urllib.error, urllib.request
from concurrent.futures import ThreadPoolExecutor

numbers, is_over = itertools.count(100), threading.Event()
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

def submit(first):
    hosts = itertools.islice(itertools.cycle(sys.argv[1:]), first, None)
    while not is_over.is_set():
        number = next(numbers)
        for host in hosts:
            try:
                response = opener.open(f"http://{host}:8000/squares/{number}", b"", 60)
            except urllib.error.HTTPError:
                raise
            except OSError:  # as a load balancer does if a server has closed its port
                continue
            assert json.load(response) == number**2
            os.write(1, b"%d\\n" % number**2)
            break

with ThreadPoolExecutor(15) as pool:
    clients = [pool.submit(submit, first) for first in range(15)]
    sys.stdin.read()
    is_over.set()
    for client in clients:
        client.result()
"""
"""Keeps more jobs open than the three machines have slots, and prints each result."""


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[list[Machine]]:
    """Provide three servers and a laptop on one LAN."""
    pytest.importorskip("fastapi")
    pytest.importorskip("uvicorn")
    if reason := available() or "".join(f"needs {each}" for each in ("curl", "openssl") if not shutil.which(each)):
        pytest.skip(reason)
    with Lab(hosts=4) as lab:
        made = [Machine(host, Peers(tmp_path / host.address)) for host in lab.hosts]
        for machine in made:
            machine.folder.mkdir()
        yield made
        for machine in made:
            machine.peers.destroy()


def in_lab(line: str) -> str:
    return line.replace("10.0.0.", "10.99.0.")


LATE_UVICORN = """
import time
import uvicorn

real_time, real_gettime = time.time, time.clock_gettime
time.time = lambda: real_time() + 64 * 3600
time.clock_gettime = lambda clock: real_gettime(clock) + 64 * 3600
uvicorn.main()
"""
"""Runs uvicorn after a weekend."""


def serve(machine: Machine, line: str, module: str = "uvicorn") -> Process:
    """Run a uvicorn command of the guide, without a shell in between, and wait until it serves."""
    server = machine.start("exec env " + in_lab(line).replace("uvicorn", f"{sys.executable} -m {module}").strip())
    server.wait_output("Uvicorn running")
    return server


def check_job(machine: Machine, guide: Guide) -> int:
    """Run the guide's next two curl commands, compare their output with their comments, and return the result."""
    submit, read = in_lab(guide.step("-X POST")), in_lab(guide.step("curl"))
    result = machine.run(submit)
    assert result == submit.rpartition("# ")[2]
    wait_until(lambda: machine.run(read) == read.rpartition("# ")[2], "the stored result")
    return int(result)


def as_pattern(line: str) -> str:
    """Return a regular expression for a log line of the guide, with any peer ids and host."""
    return re.sub(r"\b[0-9a-f]{8}\b", r"\\w{8}", re.sub(r"10\.0\.0\.\d", r"[\\d.]+", line))


@pytest.mark.nightly
def test_service_moves_to_three_machines_and_loses_nothing_in_a_rolling_restart(machines: list[Machine]) -> None:
    *hosts, laptop = machines
    guide = Guide("three-machines")
    (laptop.folder / "service.py").write_text(guide.step("AsyncNetwork"), encoding="utf-8")
    laptop.run(guide.step("network.key"))
    alone = serve(laptop, shown("three-machines", "umask").splitlines()[1])
    assert guide.inline("creates the network") in alone.stderr
    check_job(laptop, guide)
    alone.stop(signal.SIGINT)

    command = shown("three-machines", "PEERS=")
    for host in hosts:
        for name in "service.py", "network.key":
            shutil.copy(laptop.folder / name, host.folder)
    servers = {hosts[2]: serve(hosts[2], command)}
    servers[hosts[2]].wait_output(Guide("three-machines").inline("continues alone"))
    servers[hosts[0]] = serve(hosts[0], command)
    servers[hosts[0]].wait_output("is connected to its network")
    first_result = check_job(laptop, guide)
    servers[hosts[1]] = serve(hosts[1], command)  # It has to get that result as history.
    listing = guide.step("p2p peers")
    wait_until(lambda: len({*re.findall(r"10\.99\.0\.\d", hosts[0].run(listing))}) >= 2, "the other machines")
    for server in servers.values():
        for line in shown("three-machines", "has started").splitlines():
            server.wait_for(lambda s=server, text=line: re.search(as_pattern(text), s.stderr), line)

    client, ended = laptop.peers.process(*laptop.host.command, sys.executable, "-c", CLIENT, *addresses(hosts)), []
    for host, number in zip(hosts, (signal.SIGTERM, signal.SIGINT, signal.SIGTERM), strict=True):
        wait_for_more_jobs(client)
        servers[host].stop(number)
        ended.append(servers[host])
        wait_for_more_jobs(client)
        servers[host] = serve(host, command)
        servers[host].wait_output("is connected to its network")
    wait_for_more_jobs(client)
    client.end_input()
    assert client.wait_end() == 0, client.output
    expected = sorted([first_result, *map(int, client.stdout.split())])
    check_results(laptop, hosts, expected)
    for server in *ended, *servers.values():
        assert not re.search("Traceback|has lost|ERROR", server.stderr), server.stderr

    # After 48 hours, a peer with a history gets the retained events again, under new cursors.
    for server in servers.values():
        server.stop(signal.SIGTERM)
    for host in hosts:
        (host.folder / "late_uvicorn.py").write_text(LATE_UVICORN, encoding="utf-8")
        servers[host] = serve(host, command, "late_uvicorn")
    for number, host in enumerate(hosts, 5):
        servers[host].wait_output("is connected to its network")
        expected.append(int(laptop.run(f"curl -X POST http://{host.host.address}:8000/squares/{number}")))
    check_results(laptop, hosts, sorted(expected))

    servers[hosts[1]].stop(signal.SIGKILL)
    lost, survivor = as_pattern(shown("three-machines", "has lost")), servers[hosts[0]]
    survivor.wait_for(lambda: re.search(lost, survivor.stderr), "the line about the crash")


def addresses(machines: list[Machine]) -> list[str]:
    return [machine.host.address for machine in machines]


def check_results(client: Machine, hosts: list[Machine], expected: list[int]) -> None:
    """Check that each host stores each expected result once."""
    for address in addresses(hosts):
        read = f"curl http://{address}:8000/squares"
        wait_until(lambda line=read: {*json.loads(client.run(line))} >= {*expected}, "all events")
        assert json.loads(client.run(read)) == expected


def wait_for_more_jobs(client: Process) -> None:
    goal = client.stdout.count("\n") + 15
    client.wait_for(lambda: client.stdout.count("\n") >= goal, "further results")
