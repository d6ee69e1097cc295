"""Sends requests to a running peer on this machine, through its control socket."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TextIO

from twisted_p2p.cli.streams import WatchedSocket
from twisted_p2p.store.holder import holder_of
from twisted_p2p.store.paths import BadPath, find_data_dir
from twisted_p2p.system import machine
from twisted_p2p.web.running import (
    BODY_MAX,
    HOST,
    folder_of,
    is_answered,
    is_left_over,
    made_at,
    port_in,
    programs_folder,
    remove_entry,
    running_folder,
    socket_address,
)

PATIENCE = 5.0
"""Seconds to wait for an answer, in addition to the time that the peer itself may wait for other peers."""
SILENCE = 60.0
"""Seconds without a sign of life after which a stream of events counts as ended. The peer sends one every 15 s."""
AGAIN = 0.5
"""Seconds to wait before a peer that has ended is asked again. It may be restarting."""
_SHOWN = 10
_ENDED = "The peer has ended before it had answered."
_ENTRY = re.compile(r"(?P<network>.*)-(?P<port>\d+)(\.\d+)?\Z")
"""How the link to a running peer is named; see `twisted_p2p.web.running`."""


class NoPeer(Exception):
    """No peer answers. The text says why, and what to do."""


class Ended(NoPeer):
    """The peer has ended, or was never started."""


class Refused(Exception):
    """The peer has refused the request. The text is its reason."""


class TooBig(Refused):
    """A message is too big."""


class StandsStill(Refused):
    """The peer can't write to its disk for now, and has sent nothing."""


class _Connection(http.client.HTTPConnection):
    """An HTTP connection to the control socket in a folder."""

    def __init__(self, folder: Path, output: TextIO | None = None) -> None:
        super().__init__("p2p")
        self._folder, self._written_to = folder, output
        self.headers: dict[str, str] = {}
        """Headers that are sent with each request."""

    def connect(self) -> None:
        """Connect to the socket or, if the folder has a port and a token in its place, to that port. Raises OSError."""
        if said := port_in(self._folder):
            port, token = said
            self.headers["Authorization"] = f"Bearer {token}"
            self._open(socket.AF_INET).connect((HOST, port))
            return
        if sys.platform == "win32":
            raise NotImplementedError
        with socket_address(self._folder) as address:
            self._open(socket.AF_UNIX).connect(address)

    def _open(self, family: int) -> socket.socket:
        self.sock = WatchedSocket(family, socket.SOCK_STREAM)
        self.sock.output = self._written_to
        self.sock.settimeout(PATIENCE)
        return self.sock


class Peer:
    """A peer on this machine, which should be running.

    Attributes:
        output: where the caller writes events. If nobody reads it any more, `events` raises Unread.
        place: the id of the last event that had one. Whoever asks for events `after` it misses none.
    """

    output: TextIO | None = None
    place: str | None = None

    def __init__(self, folder: Path, patience: float = PATIENCE, hint: str = "") -> None:
        """`hint` is added to the error if no peer runs in the folder."""
        self.folder, self._patience, self._hint = folder, patience, hint

    def ask(self, method: str, path: str, value: Any = None, takes: float = 0.0) -> Any:
        """Send a request to the API, and return the answer.

        Args:
            value: the body, which is sent as JSON; None for no body, unless the method is PUT.
            takes: for how many seconds the peer itself may wait for other peers.
        Raises:
            NoPeer, Refused
        """
        with contextlib.closing(_Connection(self.folder)) as connection:
            return _answer_of(self._send(connection, method, path, value, takes))

    def events(self, path: str, value: Any = None) -> Iterator[str]:
        """Request server-sent events, and yield the data of each until the connection ends. Raises NoPeer, Refused.

        Args:
            value: the body of a POST request, which is sent as JSON; None for a GET request.
        """
        with contextlib.closing(_Connection(self.folder, self.output)) as connection:
            response = self._send(connection, "GET" if value is None else "POST", path, value, 0.0)
            if response.status >= 400:
                _answer_of(response)
            connection.sock.settimeout(SILENCE)
            with contextlib.suppress(OSError, http.client.HTTPException):
                for line in response:
                    if line.startswith(b"id: "):
                        self.place = line[4:].decode().strip()
                    elif line.startswith(b"data: "):
                        yield line[6:].decode().rstrip("\n")

    def _send(
        self, connection: _Connection, method: str, path: str, value: Any, takes: float
    ) -> http.client.HTTPResponse:
        body = None if value is None and method != "PUT" else json.dumps(value)
        headers = {} if body is None else {"Content-Type": "application/json"}
        if body is not None and len(body) > BODY_MAX:
            raise TooBig(
                f"That is too much for one message: {len(body):,} bytes. Offer it as a file by p2p share FILE, or send "
                "it in smaller parts."
            )
        try:
            connection.connect()
        except PermissionError:
            raise NoPeer(_not_ours(self.folder)) from None
        except TimeoutError:
            raise NoPeer(f"The peer in {self.folder} takes no connection: it is stopped, or very busy.") from None
        except OSError:
            raise Ended(_nobody_in(self.folder) + self._hint) from None
        try:
            connection.sock.settimeout(self._patience + takes)
            connection.request(method, path, body, headers | connection.headers)
            return connection.getresponse()
        except TimeoutError:
            raise NoPeer(
                f"The peer{_process_of(connection.sock)} has not answered for {self._patience + takes:g} s: "
                "it is stopped, or very busy."
            ) from None
        except (OSError, http.client.HTTPException):
            raise Ended(_ENDED) from None

    def pause(self) -> None:
        """Wait a moment, before a peer that has ended is asked again."""
        time.sleep(AGAIN)


def _answer_of(response: http.client.HTTPResponse) -> Any:
    """The answer in a response. Raises Refused, NoPeer."""
    try:
        text = response.read()
        answer = json.loads(text) if text else None
    except (OSError, http.client.HTTPException, ValueError):
        raise Ended(_ENDED) from None
    if response.status < 400:
        return answer
    said = answer if isinstance(answer, dict) else {}
    if said.get("ended"):
        raise Ended(_ENDED)
    kind = TooBig if response.status == 413 else StandsStill if said.get("later") else Refused
    raise kind(said.get("error", response.reason))


def _process_of(sock: socket.socket | None) -> str:
    """Which process listens at the other end, as " (process 123)"; "" if the system does not tell."""
    if sock is None or not hasattr(socket, "SO_PEERCRED"):
        return ""
    found = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    return f" (process {struct.unpack('3i', found)[0]})"


def _nobody_in(folder: Path) -> str:
    """The error for a folder in which no peer answers."""
    if not folder.exists():
        return f"There is no folder {folder}: check how it is written, or start a peer in it."
    holder = holder_of(folder)
    if holder:
        return (
            f"A program (process {holder}) uses {folder}, and takes no commands: only peers that p2p run, p2p archive "
            "or twistd have started do, and those of a Network in Python, once they are up."
        )
    option = f"--data-dir {machine.quoted(str(folder))}"
    return f"No peer runs in {folder}. Start it with the options that it had, as: p2p run {option}"


def _not_ours(folder: Path) -> str:
    """The error for a peer that another user has started."""
    owner = ""
    if sys.platform != "win32":
        with contextlib.suppress(KeyError, OSError):
            owner = folder.owner()
    if not owner:
        return f"The peer in {folder} belongs to another user. Ask as that user, or as {machine.SUPERUSER}."
    option = f"--data-dir {machine.quoted(str(folder))}"
    return f"The peer in {folder} belongs to the user {owner}: sudo -u {owner} p2p status {option}"


# --- which peer


def find_peer(data_dir: str | None, port: int | None) -> Peer:
    """The peer with this data directory or port. Without both, the only one that is running. Raises NoPeer."""
    if data_dir is not None:
        folder = _resolve("--data-dir", data_dir)
        if port is not None:
            _check_port(folder, port)
        return Peer(folder)
    data_dir = None if port else os.environ.get("P2P_DATA_DIR")
    if data_dir:
        folder = _resolve("P2P_DATA_DIR", data_dir)
        return Peer(folder, hint=" (The variable P2P_DATA_DIR names this folder.)")
    # A program beside it does not change which peer `p2p` means.
    running = _running(running_folder, port) or _running(programs_folder, port)
    if len(running) == 1:
        # If the peer is restarted on another port, it gets another link, but its folder stays the same.
        return Peer(folder_of(running[0]))
    if running:
        named = [f"--port {_port_of(entry)} ({_described(entry)})" for entry in running[:_SHOWN]]
        if len({_port_of(entry) for entry in running}) < len(running):
            named = [f"--data-dir {machine.quoted(str(folder_of(entry)))}" for entry in running[:_SHOWN]]
        rest = len(running) - _SHOWN
        if rest > 0:
            named.append("another one" if rest == 1 else f"one of {rest} others")
        raise NoPeer(f"{len(running)} peers run here. Say which: {', '.join(named[:-1])} or {named[-1]}.")
    if port and _is_taken(port):
        raise NoPeer(
            f"A program uses port {port}, and takes no commands from you: only peers of yours that p2p run, p2p "
            "archive or twistd have started do, and those of a Network with a data_dir, once they are up."
        )
    if port:
        raise NoPeer(f"No peer of yours runs on port {port}. Start one: p2p run --port {port}")
    raise NoPeer("No peer runs here. Start one: p2p run (A peer in a Python program is found if it has a data_dir.)")


def _check_port(folder: Path, port: int) -> None:
    """Raise NoPeer if the peer in this data directory is known to listen on another port."""
    entries = [*_running(running_folder, None), *_running(programs_folder, None)]
    ports = [_port_of(entry) for entry in entries if folder_of(entry) == folder.resolve()]
    if ports and port not in ports:
        raise NoPeer(f"The peer in {folder} listens on port {ports[0]}, not {port}: give either --data-dir or --port.")


def _resolve(source: str, data_dir: str) -> Path:
    """Resolve a data directory as a peer does. Raises NoPeer."""
    try:
        return Path(find_data_dir(data_dir))
    except BadPath as error:
        raise NoPeer(f"{source}: {error}") from None


def _is_taken(port: int) -> bool:
    """Whether a program listens on a port of this machine, at any address."""
    for family in (socket.AF_INET, socket.AF_INET6):
        # Not every system has IPv6.
        with contextlib.suppress(OSError):
            if machine.is_taken(family, "", port):
                return True
    return False


def _running(find_folder: Callable[[], Path], port: int | None) -> list[Path]:
    """One link to each running peer, or to each with this port. Links that killed peers have left are removed.

    A peer that was killed and restarted on another port has two links, of which the newer one counts.
    """
    try:
        found = [entry for entry in find_folder().iterdir() if _ENTRY.match(entry.name)]
    except (OSError, RuntimeError):
        return []
    answering = dict[Path, Path]()
    for entry in sorted(found, key=made_at, reverse=True):
        folder = folder_of(entry)
        if folder in answering:
            remove_entry(entry)
        elif is_answered(entry):
            answering[folder] = entry
        elif is_left_over(entry):
            remove_entry(entry)
    meant = [entry for entry in answering.values() if port in (None, _port_of(entry))]
    return sorted(meant, key=lambda entry: (_port_of(entry), entry.name))


def _port_of(entry: Path) -> int:
    match = _ENTRY.match(entry.name)
    return int(match["port"]) if match else 0


def _described(entry: Path) -> str:
    """The name and the network of a peer, if it answers within a second."""
    from twisted_p2p.nodes.names import short_name

    try:
        status = Peer(entry, patience=1.0).ask("GET", "/api/status")
    except (NoPeer, Refused):
        return "which does not answer"
    return f"{short_name(status['peer'], status['nick'])}, in {status['network']}"
