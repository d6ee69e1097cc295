"""The commands in docs/guides/quickstart.md, run in two terminals, produce the documented output."""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Iterator

import pytest

from tests.live.netlab import Lab, available
from tests.live.processes import HERE, ROOT, Host, Peers, Process

PAGE = (ROOT / "docs" / "guides/quickstart.md").read_text(encoding="utf-8")
BLOCKS = re.findall(r"(?:^    .+\n)+", PAGE, re.MULTILINE)
CTRL_C = "\x03"
_NORMALISATIONS = (
    (r"\b\d\d:\d\d:\d\d\b", "TIME"),
    (r"\b[0-9a-f]{8}\b", "ID"),
    (r" --join \S+", ""),
    (r"(127\.0\.0\.1):\d+", r"\1"),
)
"""Patterns that vary between runs, and their replacements."""


def lines(text: str) -> list[str]:
    """Return the non-empty lines of `text`, with the varying parts normalised."""
    for pattern, name in _NORMALISATIONS:
        text = re.sub(pattern, name, text)
    return [line.strip() for line in text.splitlines() if line.strip()]


def by_stream(shown: list[str]) -> list[str]:
    """Put the log before the console's lines. Each stream has its own writer thread, so only its own order is fixed."""
    return sorted(shown, key=lambda line: line.startswith("TIME"))


def terminal(peers: Peers, host: Host, command: str, name: str) -> Process:
    """Run `command` in a pseudo-terminal."""
    program = command.replace("p2p", f"NO_COLOR=1 {sys.executable} -m twisted_p2p", 1)
    return peers.process(*host.command, "script", "--quiet", "--flush", "--command", program, "/dev/null", name=name)


@pytest.fixture
def host() -> Iterator[Host]:
    """Yield an isolated host without other peers if possible, or else the local host."""
    if available():
        yield HERE
    else:
        with Lab(hosts=1) as lab:
            yield lab.hosts[0]


@pytest.mark.skipif(not shutil.which("script"), reason="script is not installed")
def test_terminals_match_the_quickstart_except_for_times_ids_and_ports(peers: Peers, host: Host) -> None:
    command, shown_first, shown_second = (
        next(block for block in BLOCKS if mark in block) for mark in ("    p2p run\n", " left (", "Joined the network")
    )
    first = terminal(peers, host, command.strip(), "first")
    first.wait_output("No other peer was found")
    second = terminal(peers, host, command.strip(), "second")
    second.wait_output("Joined the network")
    first.wait_output(" joined (")
    first.say("hello from the first")
    second.wait_output("hello from the first")
    first.wait_output("1 of 1 has it")
    second.say("hello from the second")
    first.wait_output("hello from the second")
    second.wait_output("1 of 1 has it")
    second.say(CTRL_C)
    assert second.wait_end() == 0, second.output
    first.wait_output(" left (")
    assert by_stream(lines(first.stdout)) == by_stream(lines(shown_first))
    assert by_stream(lines(second.stdout.partition("^C")[0])) == by_stream(lines(shown_second))
