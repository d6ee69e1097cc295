"""`p2p serve` and `p2p connect` with real programs, as the guide shows them."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from contextlib import suppress
from unittest.mock import ANY

import pytest

from tests.live.gateways import SSHServer
from tests.live.manual.live_recipes import shown
from tests.live.natlab import NatLab, available
from tests.live.processes import HERE, TIMEOUT, free_port, is_listening, wait_until
from tests.released import PREVIOUS, unpack

P2P = sys.executable, "-m", "twisted_p2p"
PAGE = os.urandom(300_000).hex()


class Machine:
    """A peer with a data directory, and the commands that use it."""

    def __init__(self, peers, name, *options, host=HERE, **settings):
        self._peers, self.name, self.host = peers, name, host
        self._start = lambda: peers.peer("--data-dir", name, "--about", f"nick={name}", *options, host=host, **settings)
        self.start()

    def start(self):
        self.peer = self._start()
        self.peer.wait("ready")
        self.id = self.peer.peer

    def p2p(self, line, stdin=subprocess.DEVNULL):
        words = shlex.split(line.removeprefix("p2p "))
        return self._peers.process(*self.host.command, *P2P, *words, "--data-dir", self.name, stdin=stdin)

    def fails(self, line, code, text):
        command = self.p2p(line)
        assert (command.wait_end(), text in command.stderr) == (code, True), command.output


@pytest.fixture
def web(peers):
    """Serve `PAGE`, and provide the port."""
    (peers.folder / "index.html").write_text(PAGE, encoding="ascii")
    peers.process(sys.executable, "-m", "http.server", "--bind", "127.0.0.1", str(port := free_port()))
    wait_until(lambda: is_listening(port), "the web server")
    return port


def get(port, path=""):
    with suppress(OSError), urllib.request.urlopen(f"http://localhost:{port}/{path}", timeout=TIMEOUT) as response:
        return response.read().decode()


def test_web_page_of_the_guide_is_listed_and_outlasts_restarts_of_both_peers(peers, web):
    ui, local = free_port(), free_port()
    home = Machine(peers, "home", "--genesis", "--port", str(free_port()), "--web", str(ui))
    laptop = Machine(peers, "laptop", "--port", str(free_port()), join=home.peer)
    lines = shown("tunnels", "--listen 8080").replace("LAPTOP_ID", laptop.id.upper()).replace("HOME_ID", home.id)
    serve, connect = lines.replace(" 8000", f" {web}").replace(" 8080", f" {local}").splitlines()
    server, client = home.p2p(serve), laptop.p2p(connect)
    server.wait_output(f"\np2p connect {home.id} web\n")
    client.wait_output(f"Forwarding localhost:{local} ")
    assert get(local) == PAGE
    client.wait_output(f"Connected with {home.id[:8]}, directly.")

    with socket.create_connection(("localhost", local), TIMEOUT) as sock:
        sock.sendall(b"GET")
        row = {"name": "web", "served": True, "peer": laptop.id, "path": "direct", "connections": 1, "sent": 0}
        row |= {"received": 3, "total_sent": ANY, "total_received": ANY}
        wait_until(lambda: json.loads(get(ui, "api/status"))["tunnels"] == [row], "the status")
        [listed] = json.loads(get(ui, "api/status"))["tunnels"]
        assert listed["total_sent"] > len(PAGE) and listed["total_received"] > 3  # with the ended connection
        use = f"1 connection, direct, {listed['total_received']} bytes received"
        home.p2p("status").wait_output(f"tunnel      web from {laptop.id[:8]}: {use}")
        metrics = get(ui, "metrics")
        assert 'p2p_tunnel_connections{path="direct"} 1.0' in metrics and laptop.id not in metrics
        assert 'p2p_tunnel_opened_total{path="direct"} 2.0' in metrics

    for machine, number in (home, signal.SIGKILL), (laptop, signal.SIGTERM):
        machine.peer.stop(number)
        machine.start()
        wait_until(lambda: get(local) == PAGE, f"the page after a restart of {machine.name}")

    stream = laptop.p2p(f"connect {home.id} web", stdin=subprocess.PIPE)
    stream.wait_output("directly")
    server.stop(signal.SIGINT)
    assert (stream.wait_end(), "has closed the tunnel" in stream.stderr) == (1, True), stream.output
    laptop.fails(f"connect {home.id} web", 1, "offers no tunnel named web")
    home.p2p(f"serve ui {ui} --allow {laptop.id}").wait_output("--web-token-file")


def test_interrupt_that_also_ends_the_input_is_a_reset(peers):
    # Ctrl-C ends all commands of a pipeline. This handler lets the end of the input arrive first.
    program = """
import os, signal, socket, sys, threading
from twisted_p2p.cli import tunnel_commands

def interrupt(*_):
    upload = next(each for each in threading.enumerate() if each.daemon)
    print("interrupted", file=sys.stderr, flush=True)
    upload.join()
    os._exit(130)

signal.signal(signal.SIGINT, interrupt)
tunnel_commands._copy_stdio(socket.create_connection(("127.0.0.1", int(sys.argv[1]))), None, bool)
"""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = peers.process(sys.executable, "-c", program, str(listener.getsockname()[1]))
        command.say("part")
        with listener.accept()[0] as sock:
            assert sock.recv(5) == b"part\n"
            command.send_signal(signal.SIGINT)
            command.wait_output("interrupted")
            command.end_input()
            with pytest.raises(ConnectionResetError):
                sock.recv(1)


def test_only_whole_ids_and_member_names_select_a_peer(peers, web):
    home = Machine(peers, "home", "--genesis", "--port", "0")
    assert home.p2p("invite").wait_end() == 0
    laptop = Machine(peers, "laptop", "--port", "0", "--join", peers.last.stdout.strip())
    home.fails(f"serve web {web}", 2, "--allow")
    home.fails(f"serve web {web} --allow-all", 1, "Any peer can join")
    home.fails(f"serve web {web} --allow laptop", 1, f"it matches the peer {laptop.id}")
    for word in "home", home.id[:12]:
        laptop.fails(f"connect {word} web", 1, "any peer can take a nickname")

    assert home.p2p("invite other --yes").wait_end() == 0
    home.p2p(f"serve web {web} --allow Laptop").wait_output(f"\n  {laptop.id}\n")
    home.p2p(f"serve all {web} --allow-all").wait_output("all peers of the network")
    wait_until(lambda: laptop.p2p("members").wait_end() == 0 and "home" in peers.last.stdout, "the member list")
    request, waiting = (laptop.p2p(f"connect home {name}", stdin=subprocess.PIPE) for name in ("web", "all"))
    request.say("GET / HTTP/1.0", "")
    request.end_input()
    assert (request.wait_end(), request.stdout.endswith(PAGE)) == (0, True), request.stderr
    waiting.wait_output("directly")
    assert home.p2p("expel laptop").wait_end() == 0
    assert (waiting.wait_end(), "an expulsion" in waiting.stderr) == (1, True), waiting.output


def test_name_follows_the_member_list_and_may_be_missing_after_a_restart(peers, web):
    home = Machine(peers, "home", "--genesis", "--port", str(free_port()))
    assert home.p2p("invite laptop --yes").wait_end() == 0
    server = home.p2p(f"serve web {web} --allow laptop")
    server.wait_output("\n  laptop\n")
    assert home.p2p("expel laptop").wait_end() == 0
    home.peer.stop()
    home.fails(f"serve web {web} --allow laptop", 3, "[serve.NAME]")
    home.fails(f"connect {home.id} web --port 8080", 3, "use --listen 8080")
    home.start()
    server.wait_output("until a member has that name: laptop")
    assert home.p2p("invite laptop").wait_end() == 0
    laptop = Machine(peers, "new", "--port", "0", "--join", peers.last.stdout.strip())
    assert laptop.p2p(f"connect {home.id} web").wait_end() == 0


@pytest.mark.nightly
def test_commands_outlast_stalled_peers_and_half_close_a_shared_socket(peers, web):
    home = Machine(peers, "home", "--genesis", "--port", "0")
    laptop = Machine(peers, "laptop", "--port", "0", join=home.peer)
    impatient = "import runpy, twisted_p2p.cli.client as c; c.STREAM_IDLE_TIMEOUT = 1; "
    impatient = sys.executable, "-c", impatient + "runpy.run_module('twisted_p2p', run_name='__main__')"
    server = peers.process(*impatient, *f"serve web {web} --allow {laptop.id} --data-dir home".split())
    server.wait_output("Serving")
    assert laptop.p2p(f"connect {home.id} web").wait_end() == 0
    home.peer.send_signal(signal.SIGSTOP)
    ours, theirs = socket.socketpair()
    with ours, theirs, ours.makefile("rb") as response:
        words = "sh", "-c", 'exec "$@" >&0', "sh", *impatient, "connect", home.id, "web", "--data-dir", "laptop"
        peers.process(*words, stdin=theirs)
        time.sleep(8)
        home.peer.send_signal(signal.SIGCONT)
        ours.settimeout(TIMEOUT)
        ours.sendall(b"GET / HTTP/1.0\r\n\r\n")
        assert response.read().endswith(PAGE.encode())
    assert "Waiting" not in server.stderr


def test_standalone_invitation_works_from_a_file_and_from_standard_input(peers, web):
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(public=2, machines=[]) as lab:
        home, laptop = (host.command for host in lab.public)
        peers.process(*home, sys.executable, "-m", "http.server", "--bind", "127.0.0.1").wait_output("Serving HTTP")
        line = shown("tunnels", "8000 --standalone").split()[1:]
        server = peers.process(*home, *P2P, *line, "--advertise", lab.public[0].address)
        server.wait_output(" web\n")
        command = server.stdout.splitlines()[-1]
        (peers.folder / "secret").write_text(f"{command.split()[2]}\r\n", encoding="utf-16")
        for word, lines in ("@secret", []), ("-", [command.split()[2]]):
            client = peers.process(*laptop, *P2P, "connect", word, "web")
            client.say(*lines, "GET / HTTP/1.0", "")
            client.end_input()
            assert (client.wait_end(), client.stdout.endswith(PAGE)) == (0, True), client.stderr
        assert server.stop() == 130
        assert "Traceback" not in server.stderr


@pytest.mark.parametrize("outage", [False, pytest.param(True, marks=pytest.mark.nightly)], ids=["", "outage"])
@pytest.mark.parametrize("path", ["directly", "through a relay"])
def test_ssh_of_the_guide_crosses_two_nats_with_an_older_relay(peers, path, outage, tmp_path):
    if why_not := available():
        pytest.skip(why_not)
    code = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    with NatLab(public=1, machines=[1, 1]) as lab:
        if path != "directly":
            lab.make_symmetric(0), lab.make_symmetric(1)
        public = lab.public[0]
        older = "env", f"PYTHONPATH={code}", *P2P, "run", "--genesis", "--open", "--port", "5050", *public.options
        peers.process(*public.command, *older).wait_output("is up")
        join = "--join", f"{public.address}:5050"
        home, laptop = (
            Machine(peers, name, *join, host=lan[0]) for name, lan in zip(("home", "laptop"), lab.lans, strict=True)
        )
        for each in home, laptop:
            each.peer.wait("hidden")
        sshd = SSHServer(peers, home.host, for_login=True)
        home.p2p(shown("tunnels", "serve ssh").replace("LAPTOP_ID", laptop.id)).wait_output("Serving")
        line = shown("tunnels", "ProxyCommand").replace("HOME_ID ssh", f"{home.id} ssh --data-dir laptop")
        words = shlex.split(line.replace("'p2p ", f"'{shlex.join(P2P)} "))
        wait_until(
            lambda: laptop.p2p(f"connect {home.id} none").wait_end() and "It offers" in peers.last.stderr, "a path"
        )
        ssh = peers.process(*laptop.host.command, *sshd.client, "-lroot", *words[1:], "cat; exit 7")
        ssh.say("before")
        ssh.wait_output("before\n")
        if outage:
            threading.Timer(1, ssh.say, ["during"]).start()
            lab.drop_packets(0, 45)
            ssh.wait_output("during\n")
        ssh.say(PAGE)
        ssh.end_input()
        assert (ssh.wait_end(), ssh.stdout.endswith(PAGE + "\n")) == (7, True), ssh.stderr
        assert f"Connected with {home.id[:8]}, {path}." in ssh.stderr


def test_twistd_opens_the_tunnels_of_its_file_and_names_an_entry_whose_port_is_in_use(peers, web):
    home = Machine(peers, "home", "--genesis", "--port", "0")
    text = f'[[forward]]\npeer = "{home.id}"\nname = "web"\nlisten = {(local := free_port())}\n'
    (peers.folder / "peer.toml").write_text(text, encoding="utf-8")
    laptop = Machine(peers, "laptop", "--port", "0", "--config", "peer.toml", join=home.peer)
    home.p2p(f"serve web {web} --allow {laptop.id}").wait_output("Serving")
    assert get(local) == PAGE
    second = peers.process(*P2P, "run", "--genesis", "--port", "0", "--config", "peer.toml")
    assert (second.wait_end(), "peer.toml: [[forward]] number 1: " in second.stderr) == (1, True), second.output
    (peers.folder / "peer.toml").write_text("", encoding="utf-8")
    reload = laptop.p2p("reload")
    assert (reload.wait_end(), "Restart the peer" in reload.stderr) == (1, True), reload.output
