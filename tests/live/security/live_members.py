"""Revocable membership with real processes: invitations by name, expulsion, restarts, NAT and an older release."""

import asyncio
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
import pytest

from tests.live.browser import PROGRAM as CHROMIUM
from tests.live.browser import Browser
from tests.live.natlab import NatLab, available
from tests.live.processes import HERE, TIMEOUT, Host, Peers, Process, TwistdPeer, free_port, wait_until
from twisted_p2p import AsyncNetwork, Changed, JoinError, Kind, Network, NoAnswer, NotAMember, PeerAway
from twisted_p2p.core import queries
from twisted_p2p.core.invitation import Ticket, TicketKind, read_invitation

P2P = (sys.executable, "-m", "twisted_p2p")


class NamedPeers:
    """Peers with a name, whose port and data directory stay the same across restarts."""

    def __init__(self, peers: Peers) -> None:
        self.peers = peers
        self._running: dict[str, TwistdPeer] = {}
        self._ports: dict[str, int] = {}
        self._messages = 0

    def __getitem__(self, name: str) -> TwistdPeer:
        return self._running[name]

    def start(self, name: str, *options: str, host: Host = HERE) -> TwistdPeer:
        port = self._ports.setdefault(name, free_port())
        settings = ("--port", str(port), "--data-dir", name, "--about", f"nick={name}", "--no-console")
        self._running[name] = self.peers.peer(*settings, *options, host=host)
        return self[name]

    def begin(self, host: Host = HERE, *options: str) -> TwistdPeer:
        """Start the founder, Ann."""
        self.start("ann", "--genesis", *options, host=host).wait("ready")
        self.wait_for_commands("ann")
        return self["ann"]

    def wait_for_commands(self, name: str) -> None:
        wait_until(lambda: self.run(name, "status").popen.returncode == 0, f"{name} to accept commands")

    def stop(self, *names: str) -> None:
        for name in names:
            self[name].send_signal(signal.SIGTERM)
        for name in names:
            self._running.pop(name).wait_end()

    def run(self, at: str, *words: str) -> Process:
        """Run a `p2p` command against a peer, and return its finished process."""
        command = self.peers.process(*P2P, *words, "--data-dir", at, stdin=subprocess.DEVNULL)
        command.wait_end()
        return command

    def json(self, at: str, *words: str) -> list[dict[str, Any]]:
        """Run a command that must succeed, and return the objects that it prints."""
        command = self.run(at, *words, "--json")
        assert command.popen.returncode == 0, command.output
        return [json.loads(line) for line in command.stdout.splitlines()]

    def invite(self, *words: str, at: str = "ann") -> str:
        return str(self.json(at, "invite", *words)[0]["line"])

    def members(self, at: str) -> dict[str, str]:
        return {each["name"]: each["peer"] for each in self.json(at, "members") if each["peer"]}

    def wait_linked(self, name: str, *others: str) -> None:
        peer, wanted = self[name], {self[other].peer for other in others}
        peer.wait_for(lambda: wanted <= peer.neighbours(), f"links to {others}")

    def assert_shut_out(self, name: str, sender: str, receiver: str) -> None:
        """Check that a peer has no link, and misses a broadcast that reaches another member."""
        outsider = self[name]
        outsider.wait_for(lambda: not outsider.neighbours(), "the end of all links")
        self._messages += 1
        secret = f"secret {self._messages}"
        self.json(sender, "send", secret)
        self[receiver].wait_messages(secret)
        assert not outsider.neighbours()
        assert not outsider.find("message", message=secret)


@pytest.fixture
def named(peers: Peers) -> NamedPeers:
    return NamedPeers(peers)


# --- expulsion


def test_expelled_peer_stays_out_whatever_it_presents_and_after_restarts(named: NamedPeers) -> None:
    ann = named.begin().address
    lines = {name: named.invite(name) for name in ("bob", "eve", "carl")}
    for name, line in lines.items():
        named.start(name, "--join", line)
    for name in lines:
        named.wait_linked(name, *{"ann", *lines} - {name})
    ids = {name: named[name].peer for name in ("ann", *lines)}
    wait_until(lambda: named.members("bob") == ids, "the complete list at bob")
    named.json("eve", "send", "hello")
    named["carl"].wait_messages("hello")
    for words in (("invite", "mallory"), ("expel", "bob")):
        assert "Only the founder" in named.run("eve", *words).stderr
    carl = named["carl"].address
    named.stop("carl")

    follow = named.peers.process(*P2P, "follow", "--after", "0", "--own", "--data-dir", "eve")
    follow.wait_output("hello")
    assert named.run("ann", "expel", "eve").stdout == "Expelled eve.\n"
    named["eve"].wait("expelled", reason="expelled")
    for told in (named["eve"], follow):
        told.wait_output("the founder expelled it")
    status = named.run("eve", "status", "--json")
    assert status.popen.returncode == 1
    assert [each["code"] for each in json.loads(status.stdout)["warnings"]] == ["expelled"]
    named.assert_shut_out("eve", "bob", "ann")

    # Eve returns with her data directory, and as a new peer with each invitation that she can get.
    named.stop("eve")
    named.start("eve", "--join", ann).wait("expelled")
    named.assert_shut_out("eve", "bob", "ann")
    forged = attrs.evolve(read_invitation(lines["eve"]), ticket=Ticket(TicketKind.SINGLE_USE, os.urandom(32))).line()
    for name, line, refusal in (
        ("own-line", lines["eve"], "has already used this single-use invitation"),
        ("bobs-line", lines["bob"], "has already used this single-use invitation"),
        ("forged", forged, "does not know this invitation"),
    ):
        named.start(name, "--join", line).wait_output(refusal)
        named.assert_shut_out(name, "bob", "ann")
        named.stop(name)

    # Carl has missed the expulsion. He learns of it from Bob, because the founder is offline.
    named.stop("ann", "eve")
    named.start("carl", "--join", lines["carl"])
    named.wait_linked("carl", "bob")
    wait_until(lambda: "eve" not in named.members("carl"), "the new list at carl")
    named.start("eve", "--join", carl).wait("expelled")
    named.assert_shut_out("eve", "bob", "carl")

    # All peers restart, with nothing but their data directories.
    named.stop("bob", "carl", "eve")
    for name in ("bob", "carl", "eve"):
        named.start(name)
    named.wait_linked("bob", "carl")
    named["eve"].wait("expelled")
    named.assert_shut_out("eve", "bob", "carl")

    # Ann has lost her laptop, and restores the founder's key at Bob's peer.
    named.stop("bob")
    shutil.copy(named.peers.folder / "ann" / "founder.key", named.peers.folder / "bob")
    named.start("bob")
    named.wait_linked("bob", "carl")
    assert [each["peer"] for each in named.json("bob", "expel", "ann")[0]["expelled"]] == [ids["ann"]]
    wait_until(lambda: "ann" not in named.members("carl"), "the new list at carl")
    named.start("ann", "--genesis", "--join", carl).wait("expelled")
    named.assert_shut_out("ann", "bob", "carl")

    # A new invitation readmits Eve with her id.
    named.stop("eve")
    named.start("eve", "--join", named.invite("eve", at="bob"))
    named.wait_linked("eve", "bob", "carl")
    assert named.members("bob")["eve"] == ids["eve"]


SERVER = """
import os, sys, threading, attrs
from twisted_p2p import LAN, Network

def respond(request):
    print("request received", flush=True)
    sys.stdin.readline()
    print("responding", flush=True)
    return "secret"

with Network(sys.argv[1], data_dir="bob", config=attrs.evolve(LAN, pieces_rate=300_000)) as peer:
    peer.on_direct(respond)
    peer.join_network(sys.argv[2])
    print("serving", peer.peer, peer.share(os.urandom(51_200_000))["file"], flush=True)
    threading.Event().wait()
"""
"""A peer that uploads a file of 51 MB slowly, and responds to a request only after a line of input."""

CLIENT = """
import os, sys, threading, time
from twisted_p2p import Kind, Network, P2PError
from twisted_p2p.core import queries
host, line, server, file = sys.argv[1:]
queries.is_expelled = lambda core: False

def show(text):
    os.write(1, f"{text}\\n".encode())  # print writes in pieces, which those of other threads may separate

def report(name, call):
    try:
        show(f"{name} returned {call()}")
    except P2PError as error:
        show(f"{name} failed: {type(error).__name__}")

has_started = threading.Event()

def on_progress(progress):
    if progress.done:
        has_started.set()
        show("downloading")

def fetch():
    while True:  # on a slow machine, the first piece may take longer than the timeout
        try:
            return peer.fetch(file, "film", timeout=8, progress=on_progress)
        except P2PError:
            if has_started.is_set():
                raise

with Network(host, data_dir="eve") as peer:
    peer.on_change(lambda change: change.kind is Kind.EXPELLED and show("expelled"))
    peer.join_network(line)
    while server not in [node["peer"] for node in peer.nodes_in_network]:
        time.sleep(0.05)
    threading.Thread(target=report, args=("fetch", fetch)).start()
    sys.stdin.readline()
    report("ask", lambda: peer.ask(server, "question", timeout=15))
    sys.stdin.readline()
    report("second ask", lambda: peer.ask(server, "question", timeout=2))
    threading.Event().wait()
"""
"""A peer that keeps trying after its expulsion, so that only the members' enforcement can stop it."""


def test_expulsion_ends_a_transfer_and_a_request_through_a_relay(named: NamedPeers) -> None:
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(public=1, machines=[1, 1]) as lab:
        for lan in (0, 1):
            lab.make_symmetric(lan)  # hole punching fails, so all traffic passes the relay
        named.begin(lab.public[0], "--open")

        def start(program: str, host: Host, name: str, *arguments: str) -> Process:
            command = (*host.command, sys.executable, "-c", program, host.address, named.invite(name), *arguments)
            return named.peers.process(*command, name=name)

        bob = start(SERVER, lab.lans[0][0], "bob")
        bob.wait_output("serving")
        eve = start(CLIENT, lab.lans[1][0], "eve", *bob.stdout.split()[1:3])
        eve.wait_output("downloading")
        wait_until(lambda: named.json("ann", "status")[0]["relays"], "a relay circuit")
        eve.say("ask")
        bob.wait_output("request received")

        named.json("ann", "expel", "eve")
        eve.wait_output("expelled\n")
        wait_until(lambda: not named.json("ann", "status")[0]["relays"], "the end of the relay circuit")
        bob.say("respond")
        bob.wait_output("responding")
        eve.say("ask again")
        for outcome in ("\nask failed", "second ask failed", "fetch failed"):
            eve.wait_output(outcome)
        assert bob.stdout.count("request received") == 1
        assert not (named.peers.folder / "film").exists()


@pytest.mark.parametrize("ignores_notice", [False, True])
def test_expulsion_ends_access_to_files_dictionaries_and_the_archive(
    peers: Peers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ignores_notice: bool
) -> None:
    if ignores_notice:
        monkeypatch.setattr(queries, "is_expelled", lambda core: False)
    error, text = ((NoAnswer, PeerAway), None) if ignores_notice else (NotAMember, "the founder expelled it")

    async def until(happened: Callable[[], object], what: str) -> None:
        await asyncio.to_thread(wait_until, happened, what)

    async def first_archived(peer: AsyncNetwork) -> Any:
        async for item in peer.all_messages():
            return getattr(item, "message", item)

    async def scenario(ann: AsyncNetwork, eve: AsyncNetwork) -> None:
        async with ann, eve:
            archive = peers.process(*P2P, "archive", "--join", await ann.invite(name="archive"))
            await asyncio.to_thread(archive.wait_output, "Joined the network")
            await ann.who_has(await ann.broadcast("early"), timeout=TIMEOUT)
            scores = await ann.dictionary("scores")
            await scores.set("before", 1)
            await eve.join_network(await ann.invite(name="eve"))
            copy = await eve.dictionary("scores")
            await until(lambda: dict(copy) == {"before": 1} and len(eve.nodes_in_network) == 3, "the initial state")
            assert await eve.fetch(await ann.share(b"before")) == b"before"
            assert await first_archived(eve) == "early"

            result = await ann.expel("eve")
            assert ([each.peer for each in result.peers], result.is_sent) == ([eve.peer], True)
            assert [each.name for each in await ann.members()] == ["ann", "archive"]
            await until(lambda: not eve.connections, "the end of all links")
            await scores.set("after", 2)
            await copy.set("intruder", 3)
            with pytest.raises(error, match=text):
                await eve.fetch(await ann.share(b"after"), timeout=3)
            with pytest.raises(error, match=text):
                await first_archived(eve)
            assert ("after" in copy, "intruder" in scores) == (False, False)

    founder = AsyncNetwork(data_dir=tmp_path / "ann", genesis=True, about={"nick": "ann"})
    asyncio.run(scenario(founder, AsyncNetwork(data_dir=tmp_path / "eve")))


def test_blocking_api_invites_and_expels(tmp_path: Path) -> None:
    with Network(genesis=True, data_dir=tmp_path / "ann") as ann, Network(data_dir=tmp_path / "bob") as bob:
        line, changes = ann.invite(name="bob"), list[Changed]()
        with Network() as forgetful, pytest.raises(JoinError, match="needs a data directory"):
            forgetful.join_network(line)
        bob.on_change(changes.append)
        bob.join_network(line)
        assert ("bob", bob.peer) in [(each.name, each.peer) for each in ann.members()]
        assert [each.peer for each in ann.expel("bob").peers] == [bob.peer]
        notices = wait_until(lambda: [each for each in changes if each.kind is Kind.EXPELLED], "the notice")
        assert [(each.peer, each.reason) for each in notices] == [(ann.peer, "expelled")]


# --- single-use invitations


@pytest.mark.parametrize("interrupt", [signal.SIGINT, signal.SIGKILL], ids=lambda each: each.name)
def test_interrupted_first_join_does_not_waste_the_invitation(named: NamedPeers, interrupt: signal.Signals) -> None:
    ann, line = named.begin(), named.invite("bob")

    def run(*options: str, typed: str = "") -> Process:
        bob = named.peers.process(*P2P, "run", *options)
        bob.say(typed)
        return bob

    # Before the founder has responded.
    ann.send_signal(signal.SIGSTOP)
    bob = run("--join", "-", typed=line)
    bob.wait_output("to restart: ")
    bob.stop(interrupt)
    ann.send_signal(signal.SIGCONT)
    restart = shlex.split(re.findall("to restart: p2p run (.*)", bob.stderr)[0])
    folder = Path(restart[1])

    # After the founder has bound the invitation to the peer's key, and before the peer has stored anything else.
    bob = run("--join", "-", typed=line)
    peer = ann.wait_for(lambda: named.members("ann").get("bob"), "the redemption")
    bob.stop(interrupt)
    for file in (folder / "invitation", folder / "members", folder / "redemptions", *folder.glob("messages.sqlite*")):
        file.unlink(missing_ok=True)

    for options, typed in ((["--join", "-"], line), (restart, ""), ([], "")):
        bob = run(*options, typed=typed)
        bob.wait_output("Joined the network")
        assert named.json(str(folder), "status")[0]["peer"] == peer
        bob.stop()


def test_doctor_checks_an_invitation_without_using_it(named: NamedPeers) -> None:
    named.begin()
    line, fleet = named.invite("bob"), named.invite("fleet", "--multi-use")

    def doctor(invitation: str) -> tuple[int, str]:
        command = named.peers.process(*P2P, "doctor", "--join", "-")
        command.say(invitation)
        return command.wait_end(), command.stdout.splitlines()[-1]

    assert doctor(line) == (0, "ok   members    the invitation is valid and unused; this check has not used it")
    assert doctor(fleet) == (0, "ok   members    the invitation is valid; this check has not used it")
    assert [*named.members("ann")] == ["ann"]
    named.start("bob", "--join", line).wait("ready")
    named.json("ann", "expel", "fleet")
    for invitation, cause in ((line, "already used"), (fleet, "revoked"), (named.invite(), "not on it")):
        code, verdict = doctor(invitation)
        assert (code, cause in verdict) == (1, True), verdict


def test_founder_without_a_data_directory_is_told_to_use_one(peers: Peers) -> None:
    port = str(peers.genesis().port)

    def invite() -> Process | None:
        command = peers.process(*P2P, "invite", "bob", "--port", port)
        return command if command.wait_end() != 3 else None  # 3: the control socket is not open yet

    refused = wait_until(invite, "a response")
    assert (refused.stdout, refused.popen.returncode) == ("", 1)
    assert "The founder needs a data directory" in refused.stderr


# --- older releases, and the web page


@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
def test_page_shows_the_list_as_text_once_there_is_one(named: NamedPeers, tmp_path: Path) -> None:
    port, name = free_port(), "<img src=x onerror=alert(1)>"
    named.begin(HERE, "--web", str(port))
    with Browser(tmp_path) as browser:
        page = browser.open(f"http://127.0.0.1:{port}/")
        page.wait("document.getElementById('headline').textContent === 'No problems'")
        assert page.run("document.getElementById('tab-members').hidden")
        named.invite(name)
        page.wait("!document.getElementById('tab-members').hidden")
        page.run("document.getElementById('tab-members').click()")
        page.wait("document.querySelectorAll('#members tbody tr').length === 2")
        assert f"{name}\tsingle-use invitation" in page.text
        assert page.run("document.querySelectorAll('#members img, #members button').length") == 0
        assert page.logged_errors == []


@pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")
def test_page_of_an_expelled_peer_marks_its_list_as_outdated(peers: Peers, tmp_path: Path) -> None:
    port = free_port()
    with Network(genesis=True, data_dir=tmp_path / "ann") as ann, Browser(tmp_path) as browser:
        eve = peers.process(*P2P, "run", "--join", ann.invite(name="eve"), "--web", str(port))
        eve.wait_output("Joined the network")
        page = browser.open(f"http://127.0.0.1:{port}/")
        page.wait("!document.getElementById('tab-members').hidden")
        page.run("document.getElementById('tab-members').click()")
        page.wait("document.querySelector('#members caption').textContent === '2 members and 0 open invitations'")
        ann.expel("eve")
        page.wait("document.querySelector('#members caption').textContent.includes('This list is outdated')")
        assert page.logged_errors == []
