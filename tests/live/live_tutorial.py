"""The commands of docs/guides/quickstart.md, typed into two terminals, show what the page shows."""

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
_SAME = (
    (r"\b\d\d:\d\d:\d\d\b", "TIME"),
    (r"\b[0-9a-f]{8}\b", "ID"),
    (r" --join \S+", ""),
    (r"(127\.0\.0\.1):\d+", r"\1"),
)
"""What differs from run to run."""


def lines(text: str) -> list[str]:
    """The lines of a text without what differs from run to run."""
    for pattern, name in _SAME:
        text = re.sub(pattern, name, text)
    return [line.strip() for line in text.splitlines() if line.strip()]


def by_stream(shown: list[str]) -> list[str]:
    """Put the log before the console's lines. Each stream has its own writer thread, so only its own order is fixed."""
    return sorted(shown, key=lambda line: line.startswith("TIME"))


def terminal(peers: Peers, host: Host, command: str, name: str) -> Process:
    """A terminal in which this command was typed."""
    program = command.replace("p2p", f"NO_COLOR=1 {sys.executable} -m twisted_p2p", 1)
    return peers.process(*host.command, "script", "--quiet", "--flush", "--command", program, "/dev/null", name=name)


@pytest.fixture
def host() -> Iterator[Host]:
    """A machine on which no other peer runs, where one can be made; else this one."""
    if available():
        yield HERE
    else:
        with Lab(hosts=1) as lab:
            yield lab.hosts[0]


@pytest.mark.skipif(not shutil.which("script"), reason="no program here that makes a terminal")
def test_tutorial(peers: Peers, host: Host) -> None:
    """Both terminals show what the tutorial shows, but for times, ids and ports."""
    command, shown_first, shown_second = (
        next(block for block in BLOCKS if mark in block) for mark in ("    p2p run\n", " left (", "Joined the network")
    )
    first = terminal(peers, host, command.strip(), "first")
    first.wait_output("Nobody else is here yet")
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
