"""Runs docs/examples and the programs in the docs, and checks their output."""

import json
import random
import re
import shutil
import signal
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.processes import ROOT, TIMEOUT, WHOLE_LINES, Peers, Process, free_port, is_listening
from twisted_p2p import Network

DOCS = ROOT / "docs"
EXAMPLES = DOCS / "examples"


def example(peers: Peers, program: str, *arguments: str, name: str = "") -> Process:
    return peers.process(sys.executable, EXAMPLES / f"{program}.py", *arguments, name=name or program)


def start_first_chat(peers: Peers) -> tuple[Process, str, str]:
    """Start a chat that creates a network. Return the process, its short id and its address."""
    return joined_chat(example(peers, "chat", "0", name="first"))


def joined_chat(chat: Process) -> tuple[Process, str, str]:
    """Wait until a chat accepts input. Return the process, its short id and its address."""
    line = r"^You are <([0-9a-f]{8})>\. Other peers can join at (127\.0\.0\.1:\d+)\.$"
    found = chat.wait_for(lambda: re.search(line, chat.stdout, re.MULTILINE), "its own address")
    return chat, found[1], found[2]


def page_block(page: Path, before: str = "") -> str:
    """Return the first Python code block that follows the text `before` on a page."""
    section = page.read_text(encoding="utf-8").partition(before)[2] if before else page.read_text(encoding="utf-8")
    return re.findall(r"^```python\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)[0]


def test_hello_example_exchanges_messages_between_three_peers(peers: Peers) -> None:
    hello = example(peers, "hello")
    assert hello.wait_end() == 0, hello.output
    assert hello.stdout == (
        "carol knows 3 peers, including itself.\n"
        "alice received: Hello from bob, Hello from carol\n"
        "bob received: Hello from alice, Hello from carol\n"
        "carol received: Hello from alice, Hello from bob\n"
    )


def test_simulator_scenario_prints_the_documented_lines(peers: Peers) -> None:
    section = (DOCS / "internals/simulator.md").read_text(encoding="utf-8")
    command = re.findall(r"^    python -m (twisted_p2p\.sim run halves-partitioned .*)$", section, re.MULTILINE)[0]
    played = peers.process(sys.executable, "-m", *command.split(), name="scenario")
    assert played.wait_end() == 0, played.output
    shown = re.findall(r"^    (halves-partitioned, .*\n(?:      .*\n)+)", section, re.MULTILINE)[0].splitlines()
    printed = [line.strip() for line in played.stdout.splitlines()]
    assert len(shown) > 4
    assert [line for line in map(str.strip, shown) if line not in ("...", *printed)] == []


def test_chat_example_delivers_sanitised_lines_and_leaves_at_end_of_input(peers: Peers) -> None:
    first, first_id, address = start_first_chat(peers)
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


def test_chat_example_shows_a_reply_to_a_peer_that_it_has_banned(peers: Peers) -> None:
    first, first_id, address = start_first_chat(peers)
    with Network(network="chat") as troll:
        troll.join_network(address)
        with Network(network="chat", data_dir=peers.folder / "strict") as earlier_run:
            earlier_run.ban(troll.id, 3_600)
        command = ("env", "DATA=strict", sys.executable, EXAMPLES / "chat.py", "0", address)
        strict, _, _ = joined_chat(peers.process(*command, name="strict"))
        troll.broadcast("insult")
        first.wait_output("> insult\n")
        first.say("calm down")
        strict.wait_output(f"<{first_id}> calm down\n")
    assert "insult" not in strict.stdout


def test_chat_example_shows_nicknames(peers: Peers) -> None:
    first, _, address = start_first_chat(peers)
    command = ("env", "NICK=zoë\x07", sys.executable, EXAMPLES / "chat.py", "0", address)
    second, _, _ = joined_chat(peers.process(*command, name="second"))
    second.say("hello")
    first.wait_output("<zoë?> hello\n")


def test_web_example_streams_messages_and_broadcasts_with_a_receipt(peers: Peers) -> None:
    genesis = peers.genesis("--network", "web")
    port = free_port()
    source = (EXAMPLES / "web.py").read_text(encoding="utf-8")
    assert source.count("timeout=3)") == 1  # how long it waits for the receipt
    (peers.folder / "web.py").write_text(source.replace("timeout=3)", f"timeout={TIMEOUT})"), encoding="utf-8")
    web = peers.process(sys.executable, "web.py", str(port), genesis.address, name="web")
    web.wait_output("Uvicorn running")
    site = f"http://127.0.0.1:{port}"
    assert "textContent" in urllib.request.urlopen(site).read().decode()  # the page must not render messages as HTML
    stream = urllib.request.urlopen(f"{site}/messages", timeout=60)  # noqa: S310
    genesis.say("<b>hello</b>")
    assert stream.headers["X-Accel-Buffering"] == "no"  # otherwise nginx would buffer the stream
    assert stream.readline() == b'data: "<b>hello</b>"\n'
    sent = urllib.request.Request(f"{site}/send", b'{"text": "and back"}', {"Content-Type": "application/json"})  # noqa: S310
    assert json.load(urllib.request.urlopen(sent)) == {"receipt": "1 of 1 has it"}  # noqa: S310
    genesis.wait_messages("and back")
    with Network(network="web") as sensor:
        sensor.join_network(genesis.address)
        sensor.broadcast({"celsius": 18.15, "ok": True})
        assert [json.loads(line[6:]) for line in (stream.readline(), stream.readline()) if line != b"\n"] == [
            {"celsius": 18.15, "ok": True}
        ]
    # The event stream is still open, and never ends by itself.
    web.stop(signal.SIGINT)
    assert "Application shutdown complete" in web.stderr
    assert "Traceback" not in web.stderr


def test_web_example_reloads_under_uvicorn_while_a_stream_is_open(peers: Peers) -> None:
    """The uvicorn options come from the docs."""
    page = (DOCS / "reference/processes.md").read_text(encoding="utf-8")
    options = re.findall(r"`uvicorn --reload`, add `(.+?)`", page)[0]
    shutil.copy(EXAMPLES / "web.py", peers.folder)
    port = free_port()
    command = ["uvicorn", "web:app", "--port", str(port), "--reload", *options.split()]
    web = peers.process(sys.executable, "-m", *command, name="uvicorn")
    web.wait_for(lambda: is_listening(port), "its port")  # with --reload, every log line precedes listen()
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/messages", timeout=60):
        with (peers.folder / "web.py").open("a") as program:
            program.write("# changed")
        web.wait_for(lambda: web.stderr.count("Application startup complete") == 2, "the second start")
    web.stop(signal.SIGINT)


def test_chat_example_prints_usage_without_arguments(peers: Peers) -> None:
    chat = example(peers, "chat")
    assert chat.wait_end() == 1
    assert "python docs/examples/chat.py PORT HOST:PORT" in chat.stderr


def test_files_example_delivers_edits_and_deletions_and_keeps_a_local_edit(peers: Peers, tmp_path: Path) -> None:
    source, copy = tmp_path / "source", tmp_path / "copy"
    (source / "summer").mkdir(parents=True)
    (source / "summer" / "photo.jpg").write_text("a photo")
    (source / ".notes").write_text("draft")
    publisher = example(peers, "files", str(source), name="publisher")
    address = publisher.wait_for(lambda: re.search(r"127\.0\.0\.1:\d+", publisher.stdout), "its address")[0]
    receiver = example(peers, "files", str(copy), address, name="receiver")
    receiver.wait_output("Updated: 2 written, 0 unchanged\n")
    assert (copy / "summer" / "photo.jpg").read_text() == "a photo"
    (copy / ".notes").write_text("mine")
    (tmp_path / "new").write_text("corrected")
    (tmp_path / "new").replace(source / ".notes")
    receiver.wait_output("Kept your edit of .notes as .notes.conflict-1.\n")
    (source / "summer" / "photo.jpg").unlink()
    receiver.wait_output("1 deleted\n")
    assert [(copy / name).read_text() for name in (".notes", ".notes.conflict-1")] == ["corrected", "mine"]
    assert not (copy / "summer" / "photo.jpg").exists()
    for process in (receiver, publisher):
        process.stop(signal.SIGINT)


def test_files_guide_program_exits_once_the_recipient_has_the_file(peers: Peers, tmp_path: Path) -> None:
    film = random.Random(0).randbytes(1_000_000)  # Pieces of zeros would not be transferred.
    (tmp_path / "film.mkv").write_bytes(film)
    (tmp_path / "film.py").write_text(WHOLE_LINES + page_block(DOCS / "guides/files.md"))
    program = peers.process("env", "-C", tmp_path, sys.executable, "film.py", name="film")
    assert program.wait_end() == 0, program.output
    # Another thread prints the recipient's progress, which may follow the last receipt.
    assert [line for line in program.stdout.splitlines() if " of 1 ha" in line][-1] == "1 of 1 has it"
    assert (tmp_path / "films" / "film.mkv").read_bytes() == film


def test_bot_example_replies_only_to_known_commands_and_exits_on_ctrl_c(peers: Peers) -> None:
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


def test_minimal_peer_example_exchanges_messages_with_a_plaintext_network(peers: Peers) -> None:
    """The example does not use twisted_p2p."""
    genesis = peers.genesis("--plaintext")
    genesis.wait("ready")
    small = example(peers, "minimal_peer", f"127.0.0.1:{genesis.port}", "hey")
    genesis.wait_messages("hey")
    genesis.say('what "you" hear')
    small.wait_output(f'{genesis.peer[:8]}: "what \\"you\\" hear"\n')
    assert small.stop(signal.SIGINT) == 0, small.output


def test_ledger_example_sums_numbers_and_keeps_its_total_after_a_kill(peers: Peers) -> None:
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


def test_shopping_example_shares_one_list_and_keeps_working_alone(peers: Peers, tmp_path: Path) -> None:

    def change(port: int, item: str, needed: bool) -> None:
        body = json.dumps({"item": item, "needed": needed}).encode()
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
    change(ports[0], "milk", needed=True)
    change(ports[1], "<b>bread</b>", needed=True)
    assert any(shown == ["<b>bread</b>", "milk"] for shown in lists(ports[0]))
    pages[1].stop(signal.SIGINT)
    change(ports[0], "milk", needed=False)
    assert next(lists(ports[0])) == ["<b>bread</b>"]
    assert "Traceback" not in pages[1].stderr


@pytest.mark.parametrize("guide", ["alternatives", "faq", "posts", "services"])
def test_guide_program_prints_what_its_last_comment_says(peers: Peers, guide: str) -> None:
    program = page_block(DOCS / f"guides/{guide}.md")
    process = peers.process(sys.executable, "-c", program, name=guide)
    assert process.wait_end() == 0, process.output
    assert process.stdout == program.rpartition("# ")[2]


def test_examples_of_the_testing_guide_pass_under_their_runners(peers: Peers) -> None:
    page = DOCS / "guides/testing.md"
    for name, heading in (
        ("memory", "An in-memory"),
        ("trial", "Real nodes under trial"),
        ("py", "Real nodes under py"),
    ):
        (peers.folder / f"test_{name}.py").write_text(page_block(page, f"## {heading}"), encoding="utf-8")
    for name, arguments, summary in (
        ("trial", ("-m", "twisted.trial", "test_memory", "test_trial"), "PASSED (successes=2)"),
        ("pytest", ("-m", "pytest", "test_py.py"), "1 passed"),
        ("asyncio", ("-c", page_block(page, "## Blocking and asyncio programs")), ""),
    ):
        program = peers.process(sys.executable, "-W", "error", *arguments, name=name)
        assert program.wait_end() == 0 and summary in program.output, program.output
        assert "Warning" not in program.output, program.output


def test_chat_example_prints_a_notice_and_one_error_line_if_it_cannot_join(peers: Peers) -> None:
    alone = example(peers, "chat", "0", "127.0.0.1:1")
    assert alone.wait_end() == 1, alone.output
    notice, error = alone.stderr.splitlines()
    assert notice.endswith("Still trying to join.")
    assert re.fullmatch(r"Could not join within 10 s\. No peer is reachable at 127\.0\.0\.1:1; .*", error)
