"""Runs the commands and the programs of the quickstart and the migration page, and compares their output."""

import re
import shlex
import shutil
import signal
import sys
from collections.abc import Iterator

import pytest

from tests.live.manual.live_examples import page_block
from tests.live.netlab import Lab, available
from tests.live.processes import HERE, ROOT, Host, Peers, Process, twisted_command
from tests.live.terminal import rendered

PAGE = ROOT / "docs" / "guides/quickstart.md"
BLOCKS: list[str] = re.findall(r"(?:^    .+\n)+", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
CTRL_C = "\x03"
_VARIABLE_PARTS = (
    (r"\b\d\d:\d\d:\d\d\b", "TIME"),
    (r"\b[0-9a-f]{8}\b", "ID"),
    (r" --join \S+", ""),
    (r"(127\.0\.0\.1):\d+", r"\1"),
)
"""Patterns for the output that differs between runs, and their replacements."""

needs_terminal = pytest.mark.skipif(not shutil.which("script"), reason="script(1) is needed to create a terminal")


def normalised(text: str) -> list[str]:
    """Return the lines of a terminal without times, ids and ports.

    The log and the console have separate writer threads, so their relative order is not fixed. Timestamped lines are
    therefore moved to the end.
    """
    for pattern, name in _VARIABLE_PARTS:
        text = re.sub(pattern, name, text)
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    return sorted(lines, key=lambda line: line.startswith("TIME"))


def block_with(text: str) -> str:
    """Return the first indented block of the page that contains `text`."""
    return next(block for block in BLOCKS if text in block)


def terminal(peers: Peers, host: Host, command: str, name: str) -> Process:
    """Run a `p2p` or `twistd` command in a pseudo-terminal."""
    program, *arguments = command.split()
    start = {"p2p": [sys.executable, "-m", "twisted_p2p"], "twistd": twisted_command("twistd")}[program]
    line = f"NO_COLOR=1 TERM=xterm {shlex.join([*start, *arguments])}"
    return peers.process(*host.command, "script", "--quiet", "--flush", "--command", line, "/dev/null", name=name)


def exchange_lines_and_leave(first: Process, second: Process) -> None:
    """Type a line into each terminal, and then press Ctrl-C in the second."""
    second.wait_output("Joined the network")
    first.wait_output(" joined (")
    first.say("hello from the first")
    second.wait_output("hello from the first")
    first.wait_output("1 of 1 has it")
    second.say("hello from the second")
    first.wait_output("hello from the second")
    second.wait_output("1 of 1 has it")
    second.say(CTRL_C)
    first.wait_output(" left (")


@pytest.fixture
def host() -> Iterator[Host]:
    """A new network namespace if possible, so that no other peers are found; otherwise this machine."""
    if available():
        yield HERE
    else:
        with Lab(hosts=1) as lab:
            yield lab.hosts[0]


@pytest.fixture
def isolated_host(host: Host) -> Host:
    """A host on which the fixed ports 5050 and 5051 are free."""
    if host is HERE:
        pytest.skip("the fixed ports need a network namespace")
    return host


@needs_terminal
def test_twistd_commands_print_the_documented_session(peers: Peers, isolated_host: Host) -> None:
    first = terminal(peers, isolated_host, block_with("p2p --genesis"), "first")
    first.wait_output("Listening on 127.0.0.1:5050")
    second = terminal(peers, isolated_host, block_with("p2p --port 5051"), "second")
    exchange_lines_and_leave(first, second)
    console = re.sub(r"(?m)^\d{4}-\d\d-\d\dT.*$", "", rendered(first.stdout))
    console = console.rstrip().removesuffix(">")  # the prompt
    assert normalised(console) == normalised(block_with(" left ("))


@needs_terminal
def test_p2p_run_prints_the_documented_session(peers: Peers, host: Host) -> None:
    command = block_with("    p2p run\n")
    first = terminal(peers, host, command, "first")
    first.wait_output("creates the network")
    second = terminal(peers, host, command, "second")
    exchange_lines_and_leave(first, second)
    assert second.wait_end() == 0, second.output
    conversation = "00:00:00 76468e85 hello from the first\n> hello from the second\n00:00:00 -- 1 of 1 has it\n"
    assert normalised(rendered(second.stdout)) == normalised(block_with("Joined the network") + conversation)


def test_python_program_greets_the_genesis_prints_its_line_and_leaves_on_ctrl_c(peers: Peers) -> None:
    genesis = peers.genesis()
    program = peers.process(sys.executable, "-c", page_block(PAGE).replace("5050", str(genesis.port)))
    genesis.wait_messages("hello from Python")
    genesis.say("and back")
    program.wait_output("Received: and back\n")
    assert (program.stop(signal.SIGINT), program.stderr) == (0, "")
    genesis.wait("left")


def test_migrated_p2p_network_programs_exchange_messages(peers: Peers, isolated_host: Host) -> None:
    """The page's program and the genesis variant that the page describes print each other's input."""
    program = page_block(PAGE.with_name("migrating.md"))

    def start(source: str, name: str) -> Process:
        source = source.replace("while True:", "print('started')\nwhile True:")
        process = peers.process(*isolated_host.command, sys.executable, "-c", source, name=name)
        process.wait_output("started\n")
        return process

    genesis = start(program.replace("5051", "5050").replace("peer.join_network()\n", ""), "genesis")
    member = start(program, "member")
    member.say("hello from the member")
    genesis.wait_output("hello from the member\n")
    genesis.say("hello from the genesis")
    member.wait_output("hello from the genesis\n")
