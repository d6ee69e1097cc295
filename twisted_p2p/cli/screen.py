"""The standard input, output and error of the command `p2p`."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, BinaryIO, TextIO

from twisted_p2p.cli import streams
from twisted_p2p.cli.client import Refused
from twisted_p2p.cli.progressbar import Bar
from twisted_p2p.nodes.eventlines import Paint
from twisted_p2p.nodes.wording import LONGEST, readable
from twisted_p2p.run.redaction import redact
from twisted_p2p.system import machine
from twisted_p2p.web.running import BODY_MAX


class WrongUse(Exception):
    """The options, or the data on standard input, are not valid. The text says why."""


class Screen:
    """Writes results to standard output, and everything else to standard error. Reads standard input."""

    def __init__(
        self, out: TextIO, err: TextIO, source: BinaryIO | None, paint: Paint, encoding: str = "utf-8"
    ) -> None:
        """`encoding` is that of the locale. It is tried if standard input is not in UTF-8."""
        self._out, self._err, self._source, self.paint = out, err, source, paint
        self.encoding = encoding
        self.bar = Bar(err)
        self.arguments: Sequence[str] = ()
        """The command line. `complain` does not show the secrets in it."""
        self._is_terminal = out.isatty()

    @classmethod
    def of(cls, out: TextIO, err: TextIO, source: TextIO | None, environ: Mapping[str, str]) -> Screen:
        """Make it for these streams. On a terminal it uses colours, unless the variable NO_COLOR is set."""
        for stream in (out, err):
            if hasattr(stream, "reconfigure"):
                # A character that the terminal does not have is replaced. Python would raise an error.
                stream.reconfigure(errors="replace")
        is_plain = environ.get("NO_COLOR") or environ.get("TERM") == "dumb"
        paint = Paint(out.isatty() and not is_plain and machine.can_colour(out.fileno()))
        return cls(out, err, None, paint) if source is None else cls(out, err, source.buffer, paint, source.encoding)

    @property
    def source(self) -> BinaryIO:
        """Standard input. Raises WrongUse if it is closed."""
        if self._source is None:
            raise WrongUse("Standard input is closed, so the text has to stand in the command.")
        return self._source

    def read(self) -> bytes:
        """Read all of standard input. Raises WrongUse, and Refused if it is too much for a message."""
        data = self.source.read(BODY_MAX + 1)
        if len(data) > BODY_MAX:
            raise Refused(
                f"Standard input is too much for one message: it has over {BODY_MAX:,} bytes. Offer it as a file by p2p"
                " share FILE, or send it in smaller parts."
            )
        return data

    @property
    def out(self) -> TextIO:
        """Standard output."""
        return self._out

    @property
    def is_terminal(self) -> bool:
        """Whether a person reads standard output."""
        return self._is_terminal

    @property
    def longest(self) -> int | None:
        """How many characters of a message are shown; None means all."""
        return LONGEST if self._is_terminal else None

    def print(self, lines: Iterable[str]) -> None:
        """Write lines to standard output, without a delay. Raises Unread, Unwritable."""
        with self.bar.aside() if self._is_terminal else contextlib.nullcontext():
            streams.write(self._out, "".join(f"{line}\n" for line in lines))

    def print_json(self, values: Iterable[Any]) -> None:
        """Write each value to standard output, as JSON in a line of its own. Raises Unread, Unwritable."""
        # The json module escapes all characters that control a terminal, except DEL.
        self.print(json.dumps(value, separators=(",", ":")).replace("\x7f", "\\u007f") for value in values)

    def complain(self, text: str) -> None:
        """Write a line to standard error. If that is not possible, only the exit code tells that something is wrong."""
        with self.bar.aside(), contextlib.suppress(streams.Unread, streams.Unwritable):
            streams.write(self._err, f"p2p: {readable(redact(text, self.arguments))}\n")
