"""Line editing for the console on a Unix terminal, with prompt_toolkit. Imported only if there is such a terminal.

The editor has a thread and an asyncio loop of its own, so a blocked terminal cannot stall the reactor. prompt_toolkit
edits and draws the line. This module controls the terminal, because prompt_toolkit does not handle background jobs.

Without the editor, messages can interrupt the line that is being typed, cursor keys are sent as escape codes, and a
line that exceeds the terminal's buffer (4,094 bytes on Linux) is rejected with a warning.
"""

import asyncio
import atexit
import codecs
import contextlib
import io
import itertools
import os
import re
import selectors
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any, TextIO

from prompt_toolkit.application import Application
from prompt_toolkit.buffer import Buffer
from prompt_toolkit.data_structures import Size
from prompt_toolkit.filters import has_selection, shift_selection_mode
from prompt_toolkit.input import vt100
from prompt_toolkit.input.ansi_escape_sequences import ANSI_SEQUENCES
from prompt_toolkit.key_binding import KeyBindings, KeyPress, KeyPressEvent
from prompt_toolkit.keys import Keys
from prompt_toolkit.layout import BufferControl, Layout, Window
from prompt_toolkit.layout.processors import BeforeInput
from prompt_toolkit.output.vt100 import Vt100_Output
from prompt_toolkit.renderer import Renderer
from twisted.logger import Logger

from twisted_p2p.nodes.user_text import MAX_SHOWN_CHARACTERS, sanitise_text, shortened
from twisted_p2p.run.console import terminal_mode
from twisted_p2p.run.console.stdin import CHUNK_SIZE, is_in_background
from twisted_p2p.run.events_writer import LineWriter
from twisted_p2p.system import machine
from twisted_p2p.system.threads import new_thread
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

assert sys.platform != "win32"  # makes the type checker skip this file on Windows

PROMPT = "> "
_FOREGROUND_POLL_INTERVAL = 0.25
"""Seconds between checks of which job has the terminal. No signal reports that `fg` has selected a running job."""
_ERASE_TIMEOUT = 0.5
"""Seconds that a stop or Ctrl-Z waits for a blocked terminal to erase the prompt."""
_CONTROL_SEQUENCE = re.compile(r"\x1b\[\[?[0-?]*[$@-~]|\x1b[()][0-~]")
"""A control sequence (ECMA-48, section 5.4), a key of the Linux console or of rxvt, or a choice of character set."""
_UNFINISHED_SEQUENCE = re.compile(r"\x1b(\[\[?[0-?]{0,64}|[()])?\Z")


def _keep_if_key(sequence: re.Match[str]) -> str:
    """Drop a control sequence that is not a key, such as a pasted colour code.

    prompt_toolkit would take some for a mouse report and discard the waiting input, or wait for the end of a paste.
    """
    is_key = ANSI_SEQUENCES.get(sequence[0], Keys.BracketedPaste) is not Keys.BracketedPaste
    return sequence[0] if is_key else ""


class _Keyboard(vt100.Vt100Input):
    """Parses keys from bytes that the editor has read. It neither reads the terminal nor changes its mode."""

    def __init__(self, stdin: TextIO) -> None:
        super().__init__(stdin)
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
        self._on_keys: Callable[[], None] = lambda: None
        self._unfinished = ""
        """The start of a sequence whose end has not been read yet."""

    def feed(self, data: bytes) -> None:
        """Pass input to the application."""
        # The terminal turns Enter into a line feed (ICRNL), which the bindings of several keys would not recognise.
        text = self._unfinished + self._decoder.decode(data).replace("\n", "\r")
        found = _UNFINISHED_SEQUENCE.search(text)
        self._unfinished = found[0] if found else ""
        self.vt100_parser.feed(_CONTROL_SEQUENCE.sub(_keep_if_key, text.removesuffix(self._unfinished)))
        self._on_keys()

    def flush_keys(self) -> list[KeyPress]:
        """Return the keys after a pause in the input, which shows that Esc was a key of its own."""
        self.vt100_parser.feed(self._unfinished)
        self._unfinished = ""
        return super().flush_keys()

    def read_keys(self) -> list[KeyPress]:
        """Return the parsed keys. A run of text becomes one paste, which is much faster than a key per character."""
        parsed, self._buffer = self._buffer, []
        keys = []
        for is_text, group in itertools.groupby(parsed, lambda key: not isinstance(key.key, Keys)):
            first, *rest = group  # the first character may complete a sequence, such as Alt-B
            if is_text and rest:
                rest = [KeyPress(Keys.BracketedPaste, "".join(key.data for key in rest))]
            keys += [first, *rest]
        return keys

    def attach(self, input_ready_callback: Callable[[], None]) -> contextlib.nullcontext[None]:
        self._on_keys = input_ready_callback
        return contextlib.nullcontext()

    def raw_mode(self) -> contextlib.nullcontext[None]:
        return contextlib.nullcontext()


def _make_bindings(line: Buffer) -> KeyBindings:
    """Return the keys that differ from the defaults, which ignore Enter and text in some states."""
    bindings = KeyBindings()
    bindings.add("tab")(lambda _: line.insert_text("\t"))

    @bindings.add("enter")
    @bindings.add("c-]", "enter")
    @bindings.add("escape", "c-]", "enter")
    def accept(_: KeyPressEvent) -> None:
        line.validate_and_handle()

    @bindings.add(Keys.Any, filter=has_selection & ~shift_selection_mode)
    def insert_during_selection(event: KeyPressEvent) -> None:
        if event.data.isprintable():
            line.insert_text(event.data)

    return bindings


class _TerminalOutput(Vt100_Output):
    """Writes to the terminal's descriptor while `is_ours` is set, and discards the output otherwise.

    A thread that blocks inside `sys.stdout` would hold its lock, which aborts the interpreter at exit.
    """

    def __init__(self, stdout: TextIO) -> None:
        self._fd, self._text = stdout.fileno(), io.StringIO()
        self.is_ours = False
        super().__init__(self._text, self._measure, os.environ.get("TERM"), enable_bell=False, enable_cpr=False)

    def _measure(self) -> Size:
        columns = rows = 0
        with contextlib.suppress(OSError):
            columns, rows = os.get_terminal_size(self._fd)
        return Size(rows or 24, columns or 80)

    def enable_bracketed_paste(self) -> None:
        """Leave it off, so that each pasted line is broadcast like a typed line."""

    def flush(self) -> None:
        super().flush()
        data = memoryview(self._text.getvalue().encode(errors="replace"))
        self._text.seek(0)
        self._text.truncate()
        with contextlib.suppress(OSError):  # the terminal has hung up
            while data and self.is_ours and not is_in_background(self._fd):
                try:
                    data = data[machine.write(self._fd, data) :]
                except BlockingIOError:
                    machine.wait_writable(self._fd)


class _SharedRenderer(Renderer):
    """A renderer whose line other threads can erase, in order to write in its place."""

    def __init__(self, application: Application[None]) -> None:
        self.lock = threading.RLock()
        super().__init__(application.renderer.style, application.output)

    def render(self, *arguments: Any, **options: Any) -> None:
        with self.lock:
            super().render(*arguments, **options)

    def erase(self, leave_alternate_screen: bool = True) -> None:
        with self.lock:
            if self.last_rendered_screen is not None:
                super().erase(leave_alternate_screen)

    def reset(self, *arguments: Any, **options: Any) -> None:
        with self.lock:
            super().reset(*arguments, **options)

    def clear(self) -> None:
        with self.lock:
            super().clear()


class LineEditor:
    """An `InputSource` with cursor keys and history. The output of each `LineWriter` appears above its line."""

    log = Logger()
    is_terminal = True
    line_max: int | None = None

    def __init__(self, reactor: IPeerReactor, stdin: TextIO, stdout: TextIO) -> None:
        """Create an editor for a terminal, which is not used until `start` is called."""
        self._reactor, self._fd = reactor, stdin.fileno()
        self._mode = terminal_mode.TerminalMode(self._fd)
        self._keyboard, self._screen = _Keyboard(stdin), _TerminalOutput(stdout)
        self._application = self._make_application()
        self._application.renderer = self._renderer = _SharedRenderer(self._application)
        self._thread = new_thread(self._run, name="p2p editor")
        self._loop: asyncio.AbstractEventLoop | None = None
        self._entered = bytearray()
        """The lines that the console has not yet taken."""
        self._entered_lock = threading.Lock()
        self._is_wanted = self._is_stopped = False

    def _make_application(self) -> Application[None]:
        line = Buffer(multiline=False, accept_handler=self._on_enter)
        bindings = _make_bindings(line)
        window = Window(BufferControl(line, [BeforeInput(PROMPT)]), wrap_lines=True, dont_extend_height=True)
        return Application(
            Layout(window), key_bindings=bindings, erase_when_done=True, input=self._keyboard, output=self._screen
        )

    # --- in the reactor thread

    def start(self, chunk: Callable[[bytes], object]) -> None:
        self._on_chunk = chunk
        # Until the reactor handles signals, SIGTERM would end the process without restoring the terminal.
        self._reactor.callWhenRunning(self._start_thread)

    def _start_thread(self) -> None:
        if self._is_stopped:
            return
        # macOS's kqueue does not support all terminals.
        self._loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
        self._loop.set_exception_handler(self._on_loop_error)
        atexit.register(self._mode.release)
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTSTP) is signal.SIG_DFL:
            signal.signal(signal.SIGTSTP, self._on_suspend)
        LineWriter.around_terminal_write = self._line_hidden
        self._thread.start()

    def request_chunk(self) -> None:
        self._is_wanted = True
        self._reactor.callLater(0, self._deliver)

    def _deliver(self) -> None:
        if self._is_wanted and self._entered:
            self._is_wanted = False
            self._on_chunk(self._take_entered())
            self._call_in_editor(self._update_reading)

    def _take_entered(self) -> bytes:
        with self._entered_lock:
            data, self._entered = bytes(self._entered), bytearray()
        return data

    def stop(self) -> list[bytes]:
        """Restore the terminal, and return the undelivered lines."""
        self._is_stopped, self._is_wanted = True, False
        self._mode.release()
        if self._thread.is_alive():
            self._call_in_editor(self._update_reading)
            self._thread.join(_ERASE_TIMEOUT)
        if signal.getsignal(signal.SIGTSTP) == self._on_suspend:
            signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        data = self._take_entered()
        return [data] if data else []

    def is_in_background(self) -> bool:
        return is_in_background(self._fd)

    def _on_suspend(self, number: int, frame: FrameType | None) -> None:
        """Handle Ctrl-Z: return the terminal to the shell, and stop the process."""
        with self._mode.released():
            erased = threading.Event()
            self._call_in_editor(self._update_reading)
            self._call_in_editor(erased.set)
            erased.wait(_ERASE_TIMEOUT)
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
            signal.signal(number, self._on_suspend)
        self._call_in_editor(self._update_reading)

    def _call_in_editor(self, call: Callable[[], object]) -> None:
        if self._loop is not None:
            with contextlib.suppress(RuntimeError):  # the editor has ended
                self._loop.call_soon_threadsafe(call)

    # --- in a writer's thread

    @contextlib.contextmanager
    def _line_hidden(self) -> Iterator[None]:
        """Erase the line for the duration of a block, and then draw it below whatever the block has written."""
        with self._renderer.lock:
            self._renderer.erase()
            yield
        self._call_in_editor(self._application.invalidate)

    # --- in the editor's thread

    def _run(self) -> None:
        assert self._loop is not None
        # If the job moves to the background just before a read, the read must fail instead of stopping the process.
        machine.block_signals(["SIGTTIN"])
        try:
            self._loop.run_until_complete(self._application.run_async(self._poll, set_exception_handler=False))
        finally:
            self._mode.release()
            LineWriter.around_terminal_write = contextlib.nullcontext
            self._loop.close()

    def _poll(self) -> None:
        loop = asyncio.get_running_loop()
        loop.call_soon(self._update_reading)
        loop.call_later(_FOREGROUND_POLL_INTERVAL, self._poll)

    def _update_reading(self) -> None:
        """Show the line while this job has the terminal, and read keys unless too many lines wait for the console."""
        is_ours, loop = self._mode.acquire(), asyncio.get_running_loop()
        if is_ours != self._screen.is_ours:
            with self._line_hidden():
                self._screen.is_ours = is_ours
        if is_ours and len(self._entered) < CHUNK_SIZE:
            loop.add_reader(self._fd, self._read)
        else:
            loop.remove_reader(self._fd)
        if self._is_stopped and self._application.future is not None and not self._application.is_done:
            self._application.exit()

    def _read(self) -> None:
        try:
            data = os.read(self._fd, CHUNK_SIZE) if self._mode.acquire() else b""
        except OSError:
            data = b""
        if data:
            self._keyboard.feed(data)
            self._update_reading()
        else:
            # The terminal has hung up or is another job's. `_poll` tries again.
            asyncio.get_running_loop().remove_reader(self._fd)

    def _on_enter(self, line: Buffer) -> bool:
        """Pass a line to the console, and leave a copy on the screen. Return False, which clears the line."""
        if line.text:
            with self._entered_lock:
                self._entered += line.text.encode(errors="surrogateescape") + b"\n"
            self._reactor.callFromThread(self._deliver)
            with self._line_hidden():
                self._screen.write(f"{PROMPT}{shortened(sanitise_text(line.text), MAX_SHOWN_CHARACTERS)}\n")
                self._screen.flush()
        return False

    def _on_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self.log.error("The line editor failed: {error!r}", error=context.get("exception", context["message"]))
