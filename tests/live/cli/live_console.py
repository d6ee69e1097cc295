"""The console's line editor, on a real pseudo-terminal. Starting a peer is the main cost, so each test checks a lot."""

import contextlib
import shutil
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.live.processes import TIMEOUT, free_port, twisted_command, wait_until
from tests.live.terminal import Terminal
from twisted_p2p import Network

pytestmark = pytest.mark.skipif(not shutil.which("setsid"), reason="setsid(1) is needed for a controlling terminal")

P2P = [sys.executable, "-m", "twisted_p2p", "run"]
TWISTD = twisted_command("twistd", "-n", "p2p")
LEFT, UP, HOME, BACKSPACE = "\x1b[D", "\x1b[A", "\x1b[H", "\x7f"
CTRL_C, CTRL_D, CTRL_S, CTRL_Z, CTRL_BACKSLASH = "\x03", "\x04", "\x13", "\x1a", "\x1c"


class Chat:
    """A console in a terminal, and the peer at the other end."""

    process: psutil.Process | None = None

    def __init__(self, terminal: Terminal, other: Network) -> None:
        self.terminal, self.other = terminal, other
        self._messages = other.subscribe(">", timeout=TIMEOUT)

    def start(self, command: list[str] = P2P, line: str = "{}") -> psutil.Process:
        self.process = self.terminal.run([*command, "--join", f"127.0.0.1:{self.other.port}"], line)
        self.terminal.wait_text("Joined the network")
        return self.process

    def received(self, count: int = 1) -> list[object]:
        return [next(self._messages).value for _ in range(count)]

    def wait_exit(self) -> None:
        self.terminal.wait(self.has_exited, "the exit")

    def has_exited(self) -> bool:
        assert self.process is not None
        with contextlib.suppress(psutil.NoSuchProcess):
            return self.process.status() == psutil.STATUS_ZOMBIE
        return True


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    terminal = Terminal(tmp_path)
    yield terminal
    terminal.destroy()


@pytest.fixture
def chat(terminal: Terminal) -> Iterator[Chat]:
    with Network(genesis=True) as other:
        chat = Chat(terminal, other)
        yield chat
        if chat.process is not None and not chat.has_exited():
            chat.process.kill()


def test_typed_and_pasted_lines_are_broadcast_as_edited(chat: Chat, terminal: Terminal) -> None:
    chat.start()
    terminal.wait_last_rows(">")
    terminal.type(f"{CTRL_D}helo{LEFT}l\r")
    assert chat.received() == ["hello"]
    terminal.wait_text("1 of 1 has it")
    assert "> hello" in terminal.rows
    terminal.type(f"{UP} 日本語{BACKSPACE}{HOME}ü\t\r")
    assert chat.received() == ["ü\thello 日本"]

    lines = [f"line {number} é" for number in range(50)] + ["long " * 1_000]  # above the terminal's own line limit
    terminal.type("\r".join(lines) + "\r")
    terminal.type(b"caf\xe9\rlast\r")
    terminal.wait(lambda: b"> last" in terminal.output and b"not valid UTF-8" in terminal.output, "the paste")
    assert chat.received(len(lines) + 1) == [*lines, "last"]

    terminal.type(CTRL_C)
    chat.wait_exit()
    assert terminal.mode == terminal.normal_mode
    assert not terminal.screen.cursor.hidden
    assert b"Traceback" not in terminal.output


def test_output_appears_above_the_line_and_a_blocked_terminal_stalls_nothing(chat: Chat, terminal: Terminal) -> None:
    process = chat.start(TWISTD)
    terminal.wait_last_rows(">")
    terminal.type("x" * 100)
    typed = "> " + "x" * 78, "x" * 22
    terminal.wait_last_rows(*typed)
    chat.other.broadcast("in\x1b[2J\x1b]0;title\x07coming")
    terminal.wait_text("coming")
    process.send_signal(signal.SIGUSR1)
    terminal.wait(lambda: b"nothing to reload" in terminal.output, "the log line")
    terminal.wait_last_rows(*typed)
    assert [row for row in terminal.rows if "xx" in row] == [*typed]
    assert terminal.screen.title == ""

    terminal.type(f"{CTRL_S}typed")
    for _ in range(3):
        assert len(chat.other.who_has(chat.other.broadcast("x" * 3_000), timeout=TIMEOUT).has) == 1
    process.terminate()
    wait_until(chat.has_exited, "the exit")
    assert terminal.mode == terminal.normal_mode


def test_suspended_and_background_job_leaves_the_terminal_to_the_shell(chat: Chat, terminal: Terminal) -> None:
    process = chat.start(line="{} &")
    assert terminal.mode == terminal.normal_mode
    terminal.type("fg\r")
    terminal.wait_last_rows(">")
    terminal.type("unfinished")
    terminal.wait_last_rows("> unfinished")

    terminal.type(CTRL_Z)
    terminal.wait_text("Stopped")
    assert terminal.mode == terminal.normal_mode
    terminal.type("bg; echo shell$((1 + 1))\r")
    terminal.wait_text("shell2")
    chat.other.broadcast("in the background")
    terminal.wait_text("in the background")
    assert process.status() != psutil.STATUS_STOPPED
    assert terminal.mode == terminal.normal_mode

    terminal.type("fg\r")
    terminal.wait_last_rows("> unfinished")
    terminal.type(f" lin{LEFT}{LEFT}{LEFT}{LEFT}!\r")
    assert chat.received() == ["unfinished! lin"]
    terminal.type(CTRL_BACKSLASH)
    chat.wait_exit()
    assert terminal.mode == terminal.normal_mode


def test_line_waits_for_the_join_and_closing_the_terminal_stops_the_peer(chat: Chat, terminal: Terminal) -> None:
    port = free_port()
    chat.process = terminal.run([*P2P, "--join", f"127.0.0.1:{port}"], "{}; exit")
    terminal.wait_last_rows(">")
    terminal.type("early\r")
    terminal.wait_text("> early")
    with Network(port=port, genesis=True) as genesis:
        assert next(genesis.messages(after=0, timeout=TIMEOUT)).value == "early"
        terminal.hang_up()
        wait_until(chat.has_exited, "the exit")


def test_dumb_terminal_gets_no_editor(chat: Chat, terminal: Terminal) -> None:
    chat.start([sys.executable, "-X", "importtime", *P2P[1:]], "TERM=dumb {}")
    terminal.type("plain\r")
    assert chat.received() == ["plain"]
    terminal.wait_text("1 of 1 has it")
    assert terminal.mode == terminal.normal_mode
    assert b"\x1b" not in terminal.output
    assert b"prompt_toolkit" not in terminal.output
