"""The owner-only control socket through which the `p2p` command reaches a peer."""

import contextlib
import os
import secrets
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_p2p.net.listen_address import limit_connections
from twisted_p2p.store.key_permissions import is_public
from twisted_p2p.system import disk
from twisted_p2p.web.access_control import GuardedResource, HttpGuard
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.routing_table import make_root
from twisted_p2p.web.running_peers import (
    HOST,
    SOCKET,
    folder_of,
    is_peer_running,
    make_entry,
    private_port_folder,
    publish_port_file,
    remove_entry,
    running_folder,
    socket_address,
    supports_socket,
)
from twisted_p2p.web.server import QuietSite
lazy from twisted_p2p.net.reactor_interface import IPeerReactor

_MAX_ENTRY_SUFFIX = 100


class ControlSocket:
    """Serves the API on a Unix socket, and registers the peer where the `p2p` command looks for running peers.

    If the platform or file system lacks Unix sockets, it listens on a loopback port that requires a token. If that also
    fails, for example on a full disk, the peer logs the error and runs without a control socket.

    Args:
        owner: Handles the administrative requests.
        running: The registry of running peers; None selects the current user's. A peer without a data directory gets a
            folder for its socket there.
    """

    log = Logger()

    def __init__(self, reactor: IPeerReactor, owner: AdminHandlers, running: Path | None = None) -> None:
        self._reactor, self._owner, self._data_dir = reactor, owner, owner.overview.data_dir
        self._root = make_root(owner.overview, owner)
        self._running = running
        self._entry: Path | None = None
        self._port: IListeningPort | None = None
        self._open = contextlib.ExitStack()

    def start(self, name: str) -> None:
        """Listen on the socket, and create the registry entry `name` (NETWORK-PORT). Never raises."""
        self._owner.overview.start()
        try:
            entry = self._register(name)
            folder = self._data_dir or entry
            if folder is None:
                return
            # Remove any socket left by a killed peer. No other process uses this folder.
            (folder / SOCKET).unlink(missing_ok=True)
            self._port = self._listen(folder)
        except (OSError, RuntimeError, CannotListenError) as error:
            self._unregister()
            why = getattr(error, "socketError", error)
            self.log.warn(
                "Cannot create the control socket ({error}), so the p2p command cannot reach this peer.", error=why
            )

    def _listen(self, folder: Path) -> Any:
        body_max = self._owner.overview.body_max
        if supports_socket(folder):
            address = self._open.enter_context(socket_address(folder))
            try:
                factory: Any = QuietSite(self._root, self._reactor, body_max)  # `listenUNIX` accepts no Site's type
                return self._reactor.listenUNIX(address, factory, mode=0o600)
            except CannotListenError:
                # The file system does not support sockets. FUSE exFAT leaves a regular file behind.
                (folder / SOCKET).unlink(missing_ok=True)
        if not _supports_private_files(folder):
            # The token gives access to all files of this user, through `p2p share`.
            folder = private_port_folder(folder)
            disk.make_folder(folder)
            self._open.callback(remove_entry, folder)
        # Any local user can connect to a TCP port, so require a token, which is stored in the port file.
        token = secrets.token_urlsafe(24)
        site = QuietSite(GuardedResource(self._root, HttpGuard(token)), self._reactor, body_max)
        port: Any = self._reactor.listenTCP(0, limit_connections(site, self._reactor), interface=HOST)
        try:
            self._open.enter_context(publish_port_file(folder, port.getHost().port, token))
        except OSError:
            port.stopListening()
            raise
        return port

    def _register(self, name: str) -> Path | None:
        """Create the registry entry: a link to the data directory, or a new folder if the peer has none."""
        try:
            running = self._running or running_folder()
            disk.make_folder(running)
        except OSError, RuntimeError:
            # A service account may have no home directory. `p2p` then needs --data-dir.
            return None
        for number in range(1, _MAX_ENTRY_SUFFIX):
            entry = running / (name if number == 1 else f"{name}.{number}")
            if (entry.is_symlink() or entry.exists()) and is_peer_running(entry) and not self._is_ours(entry):
                continue
            remove_entry(entry)
            try:
                if self._data_dir is None:
                    entry.mkdir(mode=0o700)
                else:
                    make_entry(entry, self._data_dir)
            except FileExistsError:
                continue
            except OSError:
                return None
            self._entry = entry
            return entry
        return None

    def _is_ours(self, entry: Path) -> bool:
        return self._data_dir is not None and folder_of(entry) == self._data_dir.resolve()

    def stop(self) -> Deferred[None]:
        """Close the socket, remove the registry entry, and then respond to pending leave requests.

        Call this once the node has stopped, so that a client with the response can copy or reuse the data directory.
        """
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        port, self._port = self._port, None
        if port is not None:
            # This fails if the socket file has been removed. Established connections stay open.
            with contextlib.suppress(OSError):
                await maybeDeferred(port.stopListening)
        self._unregister()
        self._owner.on_left()
        if port is not None:
            # The last responses need two more reactor turns to be written.
            for _ in range(2):
                await deferLater(self._reactor, 0)

    def _unregister(self) -> None:
        entry, self._entry = self._entry, None
        if entry is not None:
            remove_entry(entry)
        self._open.close()


def _supports_private_files(folder: Path) -> bool:
    """Return whether a port file in this folder would be private. Raises OSError."""
    file = folder / SOCKET
    opened = disk.open_file(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        return not is_public(opened)
    finally:
        os.close(opened)
        file.unlink()
