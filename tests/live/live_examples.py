"""docs/examples and the programs of the README and the docs, run as users run them; the pages show what comes out."""

from __future__ import annotations

import json
import re
import shutil
import signal
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from tests.live.processes import ROOT, Peers, Process, free_port
from twisted_p2p import Network

README = ROOT / "README.md"
DOCS = ROOT / "docs"
EXAMPLES = DOCS / "examples"


def example(peers: Peers, program: str, *arguments: str, name: str = "") -> Process:
    return peers.process(sys.executable, EXAMPLES / f"{program}.py", *arguments, name=name or program)


def begin_chat(peers: Peers) -> tuple[Process, str, str]:
    """A chat that begins a network; the digits of its id that it is known by, and its address."""
    return joined_chat(example(peers, "chat", "0", name="first"))


def joined_chat(chat: Process) -> tuple[Process, str, str]:
    """A chat, once it takes lines; the digits of its id that it is known by, and its address."""
    line = r"^You are <([0-9a-f]{8})>, and others may join you at (127\.0\.0\.1:\d+)\.$"
    found = chat.wait_for(lambda: re.search(line, chat.stdout, re.MULTILINE), "its own address")
    return chat, found[1], found[2]


def page_block(page: Path, before: str = "") -> str:
    """The first Python of a page after these words."""
    section = page.read_text(encoding="utf-8").partition(before)[2] if before else page.read_text(encoding="utf-8")
    return re.findall(r"^```python\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)[0]


def test_hello(peers: Peers) -> None:
    """Three peers hear each other."""
    hello = example(peers, "hello")
    assert hello.wait_end() == 0, hello.output
    assert hello.stdout == (
        "carol knows 3 peers, itself included.\n"
        "alice received: Hello from bob, Hello from carol\n"
        "bob received: Hello from alice, Hello from carol\n"
        "carol received: Hello from alice, Hello from bob\n"
    )


def test_scenario(peers: Peers) -> None:
    """A scenario of the simulator prints what its page shows, all but what is left out there."""
    section = (DOCS / "internals/simulator.md").read_text(encoding="utf-8")
    command = re.findall(r"^    python -m (twisted_p2p\.sim run halves-partitioned .*)$", section, re.MULTILINE)[0]
    played = peers.process(sys.executable, "-m", *command.split(), name="scenario")
    assert played.wait_end() == 0, played.output
    shown = re.findall(r"^    (halves-partitioned, .*\n(?:      .*\n)+)", section, re.MULTILINE)[0].splitlines()
    printed = [line.strip() for line in played.stdout.splitlines()]
    assert len(shown) > 4
    assert [line for line in map(str.strip, shown) if line not in ("...", *printed)] == []


def test_chat(peers: Peers) -> None:
    """What one says, the other reads, without its control characters; the end of the input leaves."""
    first, first_id, address = begin_chat(peers)
    second, second_id, _ = joined_chat(example(peers, "chat", "0", address, name="second"))
    first.say("grüße 🎉", "", "red \x1b[31m alert")
    second.wait_output(f"<{first_id}> grüße 🎉\n")
    second.wait_output(f"<{first_id}> red ?[31m alert\n")
    second.say("and back")
    first.wait_output(f"<{second_id}> and back\n")

    second.say("goodbye")
    second.end_input()
    assert second.wait_end() == 0, second.output
    first.wait_output(f"<{second_id}> goodbye\n")
    first.end_input()
    assert first.wait_end() == 0, first.output
    assert second.stdout.count("<") == 3
    assert first.stderr == second.stderr == ""


def test_chat_nicknames(peers: Peers) -> None:
    """Who has a name is known by it."""
    first, _, address = begin_chat(peers)
    command = ("env", "NICK=zoë\x07", sys.executable, EXAMPLES / "chat.py", "0", address)
    second, _, _ = joined_chat(peers.process(*command, name="second"))
    second.say("hello")
    first.wait_output("<zoë?> hello\n")


def test_web(peers: Peers) -> None:
    """The page shows what others say, and says what is typed there, with a receipt."""
    genesis = peers.genesis("--network", "web")
    port = free_port()
    web = example(peers, "web", str(port), genesis.address)
    web.wait_output("Uvicorn running")
    site = f"http://127.0.0.1:{port}"
    assert "textContent" in urllib.request.urlopen(site).read().decode()  # ours
    heard = urllib.request.urlopen(f"{site}/messages", timeout=60)  # noqa: S310
    genesis.say("<b>hello</b>")
    assert heard.headers["X-Accel-Buffering"] == "no"  # or nginx would keep what is said
    assert heard.readline() == b'data: "<b>hello</b>"\n'
    with Network(network="web") as sensor:
        sensor.join_network(genesis.address)
        sensor.broadcast({"celsius": 18.15, "ok": True})
        assert [json.loads(line[6:]) for line in (heard.readline(), heard.readline()) if line != b"\n"] == [
            {"celsius": 18.15, "ok": True}
        ]
    said = urllib.request.Request(f"{site}/say", b'{"text": "and back"}', {"Content-Type": "application/json"})  # noqa: S310
    assert json.load(urllib.request.urlopen(said)) == {"receipt": "1 of 1 has it"}  # noqa: S310
    genesis.wait_messages("and back")
    # The page is still open, and its stream never ends by itself.
    web.stop(signal.SIGINT)
    assert "Application shutdown complete" in web.stderr
    assert "Traceback" not in web.stderr


def test_web_reload(peers: Peers) -> None:
    """The command `uvicorn` starts the program, too, and starts it again when it has changed, also while a page is
    open. The options are those of the docs."""
    options = re.findall(r"`uvicorn --reload`, add `(.+?)`", (DOCS / "guides/python.md").read_text(encoding="utf-8"))[0]
    shutil.copy(EXAMPLES / "web.py", peers.folder)
    port = free_port()
    command = ["uvicorn", "web:app", "--port", str(port), "--reload", *options.split()]
    web = peers.process(sys.executable, "-m", *command, name="uvicorn")
    web.wait_output("Application startup complete")
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/messages", timeout=60):
        with (peers.folder / "web.py").open("a") as program:
            program.write("# changed")
        web.wait_for(lambda: web.stderr.count("Application startup complete") == 2, "the second start")
    web.stop(signal.SIGINT)


def test_chat_usage(peers: Peers) -> None:
    """Without arguments it says how to use it."""
    chat = example(peers, "chat")
    assert chat.wait_end() == 1
    assert "python docs/examples/chat.py PORT HOST:PORT" in chat.stderr


def test_files(peers: Peers, tmp_path: Path) -> None:
    """What is in the folder of one, and in folders there, is soon in that of the other. Nothing is replaced, and nobody
    writes elsewhere, or into hidden folders."""
    folders = [tmp_path / "first", tmp_path / "second"]
    for folder in folders:
        (folder / "summer").mkdir(parents=True)
        (folder / ".git").mkdir()
        (folder / "summer" / f"{folder.name}.jpg").write_text("a photo")
        (folder / ".git" / "config").write_text("mine")
        (folder / f"{folder.name}.txt").write_text(folder.name)
        (folder / "same.txt").write_text(f"of {folder.name}")
    first = example(peers, "files", str(folders[0]), name="first")
    address = first.wait_for(lambda: re.search(r"127\.0\.0\.1:\d+", first.stdout), "its address")[0]
    second = example(peers, "files", str(folders[1]), address, name="second")
    for process, folder, other in ((first, *folders), (second, *folders[::-1])):
        process.wait_output(f"Fetched {folder / other.name}.txt\n")
        process.wait_output(f"{folder / 'same.txt'} is there already")
        assert (folder / f"{other.name}.txt").read_text() == other.name
        assert (folder / "same.txt").read_text() == f"of {folder.name}"
        process.wait_output(f"Fetched {folder / 'summer' / other.name}.jpg\n")
    with Network(network="files") as stranger:
        stranger.join_network(address)
        for folder in ("..", ".git", str(tmp_path), "summer/../../x"):
            stranger.broadcast({**stranger.share(b"bad", "bad"), "folder": folder}, topic="files")
        for value in (5, "x", None, {"folder": 5}):
            stranger.broadcast(value, topic="files")
        stranger.broadcast({**stranger.share(b"good", "good"), "folder": "a/b"}, topic="files")
        for process, folder in zip((first, second), folders, strict=True):
            process.wait_output(f"Fetched {folder / 'a' / 'b' / 'good'}\n")
            process.wait_for(lambda p=process: p.stdout.count("Not fetched:") == 8, "all others refused")
    assert not [*tmp_path.rglob("bad*")]
    for process in (first, second):
        process.stop(signal.SIGINT)


def test_files_page(peers: Peers, tmp_path: Path) -> None:
    """The page's program gives a film to a friend, and ends once the friend has all of it."""
    (tmp_path / "film.mkv").write_bytes(bytes(1_000_000))
    (tmp_path / "film.py").write_text(page_block(DOCS / "guides/files.md"))
    program = peers.process("env", "-C", tmp_path, sys.executable, "film.py", name="film")
    assert program.wait_end() == 0, program.output
    assert program.stdout.splitlines()[-1] == "1 of 1 has it"
    assert (tmp_path / "films" / "film.mkv").read_bytes() == bytes(1_000_000)


def test_bot(peers: Peers) -> None:
    """It answers what it knows, to everybody, and nothing else; Ctrl-C leaves."""
    genesis = peers.genesis("--network", "bot")
    bot = example(peers, "bot", genesis.address)
    bot.wait_output("Joined; there are 2 peers.\n")
    genesis.say("hello", "!echo", "!echo one two", "!time")
    genesis.wait_for(lambda: any("UTC" in event["message"] for event in genesis.find("message")), "the time")
    answers = [event["message"] for event in genesis.find("message")]
    assert answers[0] == "Echo: one two"
    assert re.fullmatch(r"It is \d\d:\d\d UTC\.", answers[1])
    assert len(answers) == 2
    assert bot.stop(signal.SIGINT) == 0, bot.output


def test_minimal_peer(peers: Peers) -> None:
    """A peer without twisted_p2p joins a network without encryption, is heard there and hears it; Ctrl-C leaves."""
    genesis = peers.genesis("--plaintext")
    genesis.wait("ready")
    small = example(peers, "minimal_peer", f"127.0.0.1:{genesis.port}", "hey")
    genesis.wait_messages("hey")
    genesis.say('what "you" hear')
    small.wait_output(f'{genesis.peer[:8]}: "what \\"you\\" hear"\n')
    assert small.stop(signal.SIGINT) == 0, small.output


def test_exactly_once(peers: Peers) -> None:
    """The ledger adds up numbers, and nothing else; it has what it had after kill -9; Ctrl-C leaves."""
    genesis = peers.genesis("--network", "ledger")
    address = genesis.address
    ledger = example(peers, "exactly_once", "ledger.db", address)
    ledger.wait_output("The total is 0.\nJoined.\n")
    genesis.say("5", "hello", "--5", "-2")
    ledger.wait_output("The total is 5.\nThe total is 5.\nThe total is 5.\nThe total is 3.\n")
    ledger.stop(signal.SIGKILL)
    ledger = example(peers, "exactly_once", "ledger.db", address, name="again")
    ledger.wait_output("The total is 3.\nJoined.\n")
    genesis.say("4")
    ledger.wait_output("The total is 7.\n")
    assert ledger.stop(signal.SIGINT) == 0, ledger.output


def test_shopping(peers: Peers, tmp_path: Path) -> None:
    """Two pages show one list, and one that is alone goes on with it."""

    def change(port: int, thing: str, there: bool) -> None:
        body = json.dumps({"thing": thing, "there": there}).encode()
        urllib.request.urlopen(
            urllib.request.Request(f"http://127.0.0.1:{port}/set", body, {"Content-Type": "application/json"})
        ).close()

    def lists(port: int) -> Iterator[list[str]]:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/list", timeout=60) as answer:
            assert answer.headers["X-Accel-Buffering"] == "no"
            yield from (json.loads(line[6:]) for line in answer if line.startswith(b"data: "))

    address = peers.genesis("--network", "shopping").address
    ports = [free_port(), free_port()]
    pages = [example(peers, "shopping", str(port), address, name=f"shopping {port}") for port in ports]
    for page in pages:
        page.wait_output("Uvicorn running")
    change(ports[0], "milk", there=True)
    change(ports[1], "<b>bread</b>", there=True)
    assert any(shown == ["<b>bread</b>", "milk"] for shown in lists(ports[0]))
    pages[1].stop(signal.SIGINT)
    change(ports[0], "milk", there=False)
    assert next(lists(ports[0])) == ["<b>bread</b>"]
    assert "Traceback" not in pages[1].stderr


def block_lines(program: Process) -> list[str]:
    """The newest line of each height, without who has found the block."""
    newest = dict(re.findall(r"^Block (\d+) by [0-9a-f]{8}: (.*)$", program.stdout, re.MULTILINE))
    return [newest[height] for height in sorted(newest, key=int)]


def transactions(program: Process) -> list[str]:
    return sorted(", ".join(block_lines(program)).split(", "))


def begin_chain(peers: Peers, name: str, *arguments: str, blocks: str = r"\d+") -> tuple[Process, str]:
    """A peer of a blockchain, once it has so many blocks, and its address."""
    started = example(peers, "blockchain", *arguments, name=name)
    line = rf"^You are [0-9a-f]{{8}} at (127\.0\.0\.1:\d+), and have {blocks} blocks\.$"
    return started, started.wait_for(lambda: re.search(line, started.stdout, re.MULTILINE), "its address")[1]


def wait_chain(*programs: Process, said: list[str]) -> None:
    """Wait until all have the same blocks, with each of these transactions once."""
    for program in programs:
        program.wait_for(lambda one=program: transactions(one) == sorted(said), "all transactions")
        program.wait_for(lambda one=program: block_lines(one) == block_lines(programs[0]), "one chain")


def test_blockchain(peers: Peers) -> None:
    """All have one chain with each transaction once: a newcomer asks for it, and one that was killed goes on. When all
    have left, an archive still has it for the next one."""
    assert len((EXAMPLES / "blockchain.py").read_text(encoding="utf-8").splitlines()) <= 150
    first, address = begin_chain(peers, "first", "one", "0", blocks="0")
    port = str(free_port())
    archive = ["archive", "--network", "blockchain", "--data-dir", "archive.data", "--port", port, "--join", address]
    peers.process(sys.executable, "-m", "twisted_p2p", *archive).wait_output("Joined")
    first.say("ann pays bob 5")
    first.wait_output("ann pays bob 5\n")
    second, _ = begin_chain(peers, "second", "two", "0", address, blocks="1")
    assert block_lines(second) == ["ann pays bob 5"]
    said = ["ann pays bob 5"]
    for number in range(5):
        for each, who in ((first, "ann pays bob"), (second, "bob pays ann")):
            each.say(f"{who} {number}")
            said.append(f"{who} {number}")
    wait_chain(first, second, said=said)

    second.stop(signal.SIGKILL)
    first.say("ann pays carol 7")
    first.wait_output("ann pays carol 7\n")
    again, _ = begin_chain(peers, "again", "two", "0", address)
    again.say("carol pays ann 7")
    said += ["ann pays carol 7", "carol pays ann 7"]
    wait_chain(first, again, said=said)
    for each in (again, first):
        each.end_input()
        assert each.wait_end() == 0, each.output
        assert each.stderr == "", each.output
    heir, _ = begin_chain(peers, "heir", "three", "0", f"127.0.0.1:{port}", blocks=r"[1-9]\d*")
    wait_chain(heir, said=said)


def test_blockchain_forks(peers: Peers) -> None:
    """Where two chains meet the longer one counts, and what was only in the other one comes into its next block."""
    short, address = begin_chain(peers, "short", "one", "0")
    short.say("ann pays bob 1")
    short.wait_output("ann pays bob 1\n")
    alone, _ = begin_chain(peers, "alone", "two", "0")
    said = [f"carol pays dave {number}" for number in range(4)]
    for text in said:
        alone.say(text)
        alone.wait_output(f"{text}\n")
    alone.end_input()
    assert alone.wait_end() == 0, alone.output

    long, _ = begin_chain(peers, "long", "two", "0", address)
    long.say("dave pays ann 4")
    wait_chain(long, short, said=[*said, "ann pays bob 1", "dave pays ann 4"])


def test_readme(peers: Peers) -> None:
    """Two copies of the README's program hear each other, and leave after an empty line."""
    program = page_block(README)
    assert len([line for line in program.splitlines() if line]) <= 7
    genesis = peers.genesis(name="genesis")
    program = program.replace("join_network()", f'join_network("127.0.0.1", {genesis.port})')
    copies = [peers.process(sys.executable, "-u", "-c", program, name=name) for name in ("one", "two")]
    # Who joins later does not hear what was said before.
    genesis.wait_for(lambda: len({event["peer"] for event in genesis.find("joined")}) == len(copies), "both joined")
    for copy, other in (copies, copies[::-1]):
        copy.say(f"hello from {copy.name}")
        other.wait_output(f"hello from {copy.name}\n")
    for copy in copies:
        copy.say("")
        assert copy.wait_end() == 0, copy.output


def test_network_page(peers: Peers) -> None:
    """The page's plain program joins a genesis, is heard, and knows both peers."""
    genesis = peers.genesis(name="genesis")
    program = page_block(DOCS / "guides/python.md", "## `Network`, for a plain program").replace(
        "start(5051)", "start(0)"
    )
    program = program.replace("join_network() ", f'join_network("127.0.0.1", {genesis.port}) ')
    plain = peers.process(sys.executable, "-c", program, name="plain")
    genesis.wait_messages("hello")
    assert plain.wait_end() == 0, plain.output
    nodes, connections = plain.stdout.splitlines()
    assert nodes.count("'ip_addr': '127.0.0.1'") == 2
    assert connections == str([{"ip_addr": "127.0.0.1", "port": genesis.port, "peer": genesis.peer}])
    genesis.wait("left")


def test_equal_peers_page(peers: Peers) -> None:
    """The page's program is the same peer after a restart, and tells who comes."""
    program = page_block(DOCS / "guides/python.md", "### Equal peers").replace("lan=True, ", "")
    genesis = peers.genesis(name="genesis")
    program = program.replace("join_network()", f'join_network("127.0.0.1", {genesis.port})')
    joined = []
    for name in ("first", "again"):
        seen = len(genesis.events)
        equal = peers.process(sys.executable, "-u", "-c", program, name=name)
        equal.wait_output(f"joined {genesis.peer[:8]}\n")
        equal.wait_output("Press Enter")
        joined.append(genesis.wait("joined", after=seen)["peer"])
        equal.say("")
        assert equal.wait_end() == 0, equal.output
        genesis.wait("left", after=seen)
    assert joined[0] == joined[1]


def test_one_peer_page(peers: Peers) -> None:
    """The page's buyer finds the shop by what that says of itself, and learns its price."""
    program = peers.process(sys.executable, "-c", page_block(DOCS / "guides/python.md", "### To one peer"), name="shop")
    assert program.wait_end() == 0, program.output
    assert program.output.endswith("stdout\n3\n\n--- shop: stderr\n"), program.output


def test_async_network_page(peers: Peers) -> None:
    """The page's asyncio program joins, is heard, prints what it hears, and thanks for it whoever has said it."""
    thanks: list[str] = []
    with Network() as genesis:
        genesis.on_direct(lambda direct: thanks.append(direct.message))
        genesis.on_message(lambda message: genesis.broadcast("and back", topic=message.topic))
        program = page_block(DOCS / "guides/python.md", "## `AsyncNetwork`").replace("5050", str(genesis.port))
        task = peers.process(sys.executable, "-u", "-c", program, name="asyncio")
        task.wait_output("and back\n")
        task.wait_for(lambda: thanks, "the thanks")
        assert thanks == ["I have read it"]
        assert task.stderr == ""


def test_node_page(peers: Peers) -> None:
    """The page's Twisted program joins, is heard, hears, and leaves on Ctrl-C."""
    genesis = peers.genesis(name="genesis")
    program = page_block(DOCS / "guides/python.md", "## `Node`, for a Twisted program").replace(
        "5050", str(genesis.port)
    )
    node = peers.process(sys.executable, "-u", "-c", program, name="node")
    genesis.wait_messages("hello")
    genesis.say("and back")
    node.wait_output("and back\n")
    node.stop(signal.SIGINT)
    genesis.wait("left")


def test_asyncio_page(peers: Peers) -> None:
    """The page's asyncio program joins, is heard, prints the message's id, and ends."""
    genesis = peers.genesis(name="genesis")
    program = page_block(DOCS / "guides/python.md", "### From asyncio")
    task = peers.process(sys.executable, "-c", program.replace("5050", str(genesis.port)), name="asyncio")
    (message,) = genesis.wait_for(lambda: genesis.find("message", message="hello"), "the message")
    assert task.wait_end() == 0, task.output
    assert task.stdout == f"message {message['id']}\n"
    genesis.wait("left")


def test_testing_page(peers: Peers) -> None:
    """The page's tests of applications pass, in memory and with real peers."""
    for name, before in (("memory", "## Testing your application"), ("real", "To test a program")):
        program = peers.process(sys.executable, "-c", page_block(DOCS / "guides/python.md", before), name=name)
        assert program.wait_end() == 0, program.output


def test_chat_cannot_join(peers: Peers) -> None:
    """A chat that can't join says why in one line."""
    alone = example(peers, "chat", "0", "127.0.0.1:1")
    assert alone.wait_end() == 1, alone.output
    assert re.fullmatch(r"Not joined within 10 s\. Nobody answers at 127\.0\.0\.1:1; .*\n", alone.stderr)
