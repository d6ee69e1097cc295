"""Follows a guide as its reader does: takes the commands and programs from the page, and runs them in order."""

import re
import shlex
import sys
from pathlib import Path

import attrs

from tests.live.processes import ROOT, Host, Peers, Process, twisted_command

DOCS = ROOT / "docs"
_STEP = re.compile(
    r"^```(?P<language>\w*)\n(?P<code>(?s:.*?))^```$"
    r"|^    (?:\$ )?(?P<command>(?:p2p |twistd |python |curl |sqlite3 |psql |query=|\(umask )(?:.*\\\n)*.*)",
    re.MULTILINE,
)
_PROGRAMS = {
    "p2p": [sys.executable, "-m", "twisted_p2p"],
    "python": [sys.executable],
    "twistd": twisted_command("twistd"),
}


class Guide:
    """A position in a guide. Its *steps* are the indented commands and the Python blocks.

    A test must take them in the page's order, so it fails if the page gains, loses or moves a step.
    """

    def __init__(self, name: str, folder: str = "guides") -> None:
        self.text = (DOCS / folder / f"{name}.md").read_text(encoding="utf-8")
        self._position = 0

    def skip_to(self, text: str) -> None:
        """Continue after the next occurrence of `text`, such as a heading."""
        self._position = self.text.index(text, self._position) + len(text)

    def step(self, expected: str) -> str:
        """Return the next step, which must contain `expected`."""
        steps = _STEP.finditer(self.text, self._position)
        found = next(each for each in steps if each["language"] in (None, "py", "python"))
        self._position, step = found.end(), found["command"] or found["code"]
        assert expected in step, f"the guide's next step is {step!r}"
        return step

    def inline(self, start: str) -> str:
        """Return the next code span in the prose that begins with `start`."""
        self.skip_to(f"`{start}")
        return " ".join((start + self.text[self._position :].partition("`")[0]).split())

    def output(self) -> str:
        """Return the next indented block, without its indentation."""
        found = re.compile(r"(?m)(?:^    .+\n)+").search(self.text, self._position)
        self._position = found.end()
        return re.sub(r"(?m)^    ", "", found[0])


@attrs.frozen
class Machine:
    """A host with one working folder and its own default data directories. All its ports are free."""

    host: Host
    peers: Peers

    @property
    def folder(self) -> Path:
        return self.peers.folder

    def start(self, line: str) -> Process:
        """Start a command line, as in a new terminal."""
        program, *arguments = shlex.split(line, comments=True)
        if program in _PROGRAMS:  # without a shell, so that the fork server can start it
            words = [*_PROGRAMS[program], *(re.sub("^docs/", f"{DOCS}/", word) for word in arguments)]
        else:
            words = ["sh", "-c", line]
        return self.peers.process(*self.host.command, *words)

    def start_program(self, source: str) -> Process:
        """Start a Python program."""
        return self.peers.process(*self.host.command, sys.executable, "-c", source)

    def run(self, line: str) -> str:
        """Run a command line, which must succeed, and return its standard output."""
        return finish(self.start(line))


def finish(process: Process) -> str:
    """Wait until a process has succeeded, and return its standard output."""
    assert process.wait_end() == 0, process.output
    return process.stdout


def commented_output(source: str) -> str:
    """Return the output that a program promises in the comments after its `print` calls."""
    return "".join(re.findall(r"(?m)^ *print\(.*\)  # (.*\n)", source))
