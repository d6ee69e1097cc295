"""The channel layer and the Socket.IO managers under real servers. These tests are too slow for every commit."""

import contextlib
import json
import os
import signal
import sys
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest
from websockets.sync.client import connect

from tests.live.netlab import Lab, NoLab
from tests.live.processes import TIMEOUT, Peers, Process, free_port, is_listening, wait_until

SITE = "tests.live.chat_site"
SERVERS = {
    "daphne": "daphne -p PORT tests.live.chat_asgi:application",
    "uvicorn": f"uvicorn --port PORT {SITE}:application",
    "uvicorn workers": f"uvicorn --port PORT --workers 3 {SITE}:application",
    "gunicorn": f"gunicorn -b 127.0.0.1:PORT --preload -w 3 -k uvicorn_worker.UvicornWorker {SITE}:application",
}


class Site:
    """The servers of one site, and their WebSocket clients."""

    def __init__(self, peers: Peers, stack: contextlib.ExitStack) -> None:
        self.peers, self.stack = peers, stack

    def serve(self, command: str) -> tuple[Process, int]:
        port = free_port()
        words = SERVERS.get(command, command).replace("PORT", str(port)).split()
        server = self.peers.process("env", f"HOME={self.peers.folder}", sys.executable, "-m", *words)
        self.stack.callback(self.kill, server)
        server.wait_for(lambda: is_listening(port), "its port")
        return server, port

    @staticmethod
    def kill(server: Process) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(server.popen.pid, signal.SIGKILL)

    def connect(self, port: int, path: str) -> Any:
        url = f"ws://127.0.0.1:{port}/{path}"
        return self.stack.enter_context(connect(url, open_timeout=TIMEOUT, close_timeout=0, proxy=None))

    def client(self, port: int, room: str = "lobby") -> Any:
        client = self.connect(port, f"ws/{room}")
        client.pid = int(client.recv(TIMEOUT))
        return client

    def client_of_each_worker(self, port: int) -> list[Any]:
        """Connect until each of the three workers that share a port has accepted a client."""
        by_pid = {}

        def connect_another() -> bool:
            client = self.client(port)
            by_pid.setdefault(client.pid, client)
            return len(by_pid) == 3

        wait_until(connect_another, "3 workers")
        return [*by_pid.values()]

    def command(self, text: str) -> None:
        process = self.peers.process(sys.executable, "-m", SITE, "lobby", text)
        assert process.wait_end() == 0, process.output


@pytest.fixture
def site(peers: Peers) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        yield Site(peers, stack)


def expect(clients: list[Any], *texts: str) -> None:
    assert [[client.recv(TIMEOUT) for _ in texts] for client in clients] == [[*texts]] * len(clients)


def chat(clients: list[Any]) -> None:
    for client in clients:
        client.send(f"from {client.pid}")
        expect(clients, f"from {client.pid}")


@pytest.mark.parametrize("server", ["daphne", "uvicorn workers", "gunicorn", "gunicorn after a send"])
def test_chat_a_sync_view_and_a_command_reach_three_workers(site: Site, server: str, monkeypatch) -> None:
    if server == "gunicorn after a send":
        monkeypatch.setenv("PRELOAD_SEND", "1")
    if server == "daphne":
        ports = [site.serve(server)[1] for _ in range(3)]
        clients = [site.client(port) for port in ports]
    else:
        ports = [site.serve(server.removesuffix(" after a send"))[1]]
        clients = site.client_of_each_worker(ports[0])
    monkeypatch.delenv("PRELOAD_SEND", raising=False)
    chat(clients)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    assert opener.open(f"http://127.0.0.1:{ports[0]}/say/lobby/view", timeout=TIMEOUT).read() == b"sent"
    expect(clients, "view")
    site.command("command")
    expect(clients, "command")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_replacing_every_worker_loses_no_message_and_repeats_none(site: Site, number: signal.Signals) -> None:
    servers = [site.serve("uvicorn") for _ in range(3)]
    clients = [site.client(port) for _, port in servers]
    for index in range(3):
        watcher = site.client(servers[index - 1][1], "departures")
        chat(clients)
        servers[index][0].stop(number)
        if number == signal.SIGTERM:
            expect([watcher], str(clients[index].pid))
        servers[index] = site.serve("uvicorn")
        clients[index] = site.client(servers[index][1])
    chat(clients)


def test_stalled_worker_delays_no_other_and_catches_up(site: Site) -> None:
    stalled, *others = clients = [site.client(site.serve("uvicorn")[1]) for _ in range(3)]
    chat(clients)
    os.kill(stalled.pid, signal.SIGSTOP)
    site.command("command")
    expect(others, "command")
    texts = [str(number) for number in range(200)]
    for text in texts:
        others[0].send(text)
    expect(others, *texts)
    os.kill(stalled.pid, signal.SIGCONT)
    received = [stalled.recv(TIMEOUT) for _ in range(201)]
    received.remove("command")
    assert received == texts


LISTENER = """
import asyncio, sys
from tests.live.chat_site import get_channel_layer
async def main():
    layer = get_channel_layer()
    channel = await layer.new_channel()
    await layer.group_add("lobby", channel)
    print("ready")
    while True:
        print("got", (await layer.receive(channel))["message"])
asyncio.run(main())
"""


RECYCLER = """
import os, sys, time, psutil
from tests.live.chat_site import announce
from twisted_p2p import Network
worker = psutil.Process(int(sys.argv[1]))
for number in range(300):
    if not os.fork():
        began = time.monotonic()
        announce("lobby", str(number))
        if number % 50 == 0 or number == 299:
            print(f"{number}: start {time.monotonic() - began:.3f} s, worker {worker.memory_info().rss >> 20} MiB")
        sys.exit()
    assert os.wait()[1] == 0
"""


def test_300_recycled_workers_lose_no_message(site: Site) -> None:
    """Run with -s to see the start times and a steady worker's memory."""
    clients = [site.client(site.serve("uvicorn")[1]) for _ in range(2)]
    recycler = site.peers.process(sys.executable, "-c", RECYCLER, str(clients[0].pid))
    for number in range(300):
        expect(clients, str(number))
    assert (recycler.wait_end(), recycler.stderr) == (0, "")
    print(recycler.stdout)


def test_two_hosts_that_start_during_a_partition_merge(peers: Peers) -> None:
    def run(index: int, *arguments: str) -> Process:
        config = json.dumps({"seeds": [f"{host.address}:5051-5066" for host in lab.hosts]})
        variables = f"LAYER_CONFIG={config}", f"XDG_STATE_HOME={peers.folder / str(index)}"
        return peers.process(*lab.hosts[index].command, "env", *variables, sys.executable, *arguments)

    with contextlib.ExitStack() as stack:
        try:
            lab = stack.enter_context(Lab(2))
        except NoLab as error:
            pytest.skip(str(error))
        stack.callback(peers.destroy)
        lab.partition(lab.hosts[:1], lab.hosts[1:])
        workers = [run(index, "-c", LISTENER) for index in (0, 0, 1, 1)]
        for worker in workers:
            worker.wait_output("ready")
        lab.heal()
        for index in 0, 1:
            assert run(index, "-m", SITE, "lobby", f"from-{index}").wait_end() == 0
            for worker in workers:
                worker.wait_output(f"got from-{index}")


SOCKETIO_SERVER = """
import os, socketio
from twisted_p2p.contrib.socketio import AsyncPeerManager
server = socketio.AsyncServer(async_mode="asgi", client_manager=AsyncPeerManager(key="the key of the test site"))
@server.event
async def pid(sid):
    return os.getpid()
@server.event
async def say(sid, text):
    await server.emit("said", text)
application = socketio.ASGIApp(server)
"""
SOCKETIO_COMMAND = """
from twisted_p2p.contrib.socketio import PeerManager
PeerManager(key="the key of the test site", write_only=True).emit("said", "command")
"""


def test_socketio_workers_that_are_forked_after_the_import_exchange_events(site: Site) -> None:
    (site.peers.folder / "server.py").write_text(SOCKETIO_SERVER, "utf-8")
    _, port = site.serve(SERVERS["gunicorn"].replace(SITE, "server"))
    by_pid = {}

    def connect_another() -> bool:
        client = site.connect(port, "socket.io/?EIO=4&transport=websocket")
        for request in "40", '421["pid"]':
            client.recv(TIMEOUT)
            client.send(request)
        by_pid.setdefault(client.recv(TIMEOUT), client)
        return len(by_pid) == 3

    wait_until(connect_another, "3 workers")
    clients = [*by_pid.values()]
    for number, client in enumerate(clients):
        client.send(f'42["say",{number}]')
        expect(clients, f'42["said",{number}]')
    assert site.peers.process(sys.executable, "-c", SOCKETIO_COMMAND).wait_end() == 0
    expect(clients, '42["said","command"]')
