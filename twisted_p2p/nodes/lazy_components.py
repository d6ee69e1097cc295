"""Imports and creates the components that many programs never use, so that a node starts faster."""

from __future__ import annotations

import os
from math import inf
from typing import TYPE_CHECKING, Any

from twisted_p2p.core.shellinterface import IPeerShell
from twisted_p2p.nodes import streampositionsrequest
from twisted_p2p.nodes.callbackregistry import call
from twisted_p2p.nodes.directmessaging import DirectMessaging
from twisted_p2p.nodes.expulsionguard import ExpulsionGuard
from twisted_p2p.nodes.internal_topics import FILE, FOLDER_TOPIC
from twisted_p2p.nodes.neighboursyncwait import NeighbourWait
from twisted_p2p.nodes.pendingqueries import PendingQueries
from twisted_p2p.store.pathvalidation import AnyPath

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted_p2p.nodes.caughtupdetection import CatchingUp
    from twisted_p2p.nodes.files.filemanager import FileManager
    from twisted_p2p.nodes.files.serving import FileServer
    from twisted_p2p.nodes.folders.manager import FolderManager
    from twisted_p2p.nodes.pull.puller import Puller


class LazyComponents:
    """The base of `NodeComponents` that owns files, folders, the puller and `when_caught_up`.

    A component is created in the reactor thread: by a call of the application, by another peer's request, or at the
    start if the data directory has shares. It is then started or stopped, to match the state of the node.
    """

    shell: IPeerShell
    directs: DirectMessaging
    inquiries: PendingQueries
    expulsion: ExpulsionGuard
    neighbours: NeighbourWait
    date: Callable[[], float]

    def __init__(self, reactor: Any, data_dir: AnyPath | None) -> None:
        """Register the request handlers. The attributes above must be set first."""
        self._call_from_thread, self._data_dir = getattr(reactor, "callFromThread", None), data_dir
        self._puller: Puller | None = None
        self._catching_up: CatchingUp | None = None
        self._sharing: tuple[FileManager, FolderManager] | None = None
        self._has_started = self._have_jobs_ended = False
        self._restarted_at = -inf
        self.directs.set_internal_handler(FILE, lambda direct: self.serving.answer(direct))
        self.directs.set_internal_handler(FOLDER_TOPIC, lambda direct: self.folders.answer(direct))
        self.directs.set_internal_handler(streampositionsrequest.TOPIC, lambda direct: self.catching_up.answer(direct))
        # A piece link keeps the function that is set when it opens. In-memory networks have no piece links.
        if (links := getattr(self.shell, "pieces", None)) is not None:
            links.serve(lambda file, part: self.serving.find(file, part))

    @property
    def puller(self) -> Puller:
        """Requests data from other peers, for archives, dictionaries and files."""
        if self._puller is None:
            from twisted_p2p.nodes.pull.puller import Puller

            self._puller = Puller(self.shell, self.directs, self.inquiries, self.expulsion)
            if self._have_jobs_ended:
                self._puller.stop()
        return self._puller

    @property
    def catching_up(self) -> CatchingUp:
        """Implements `when_caught_up`, and answers the requests that it causes at other peers."""
        if self._catching_up is None:
            from twisted_p2p.nodes.caughtupdetection import CatchingUp

            self._catching_up = CatchingUp(self.shell, self.puller, self.neighbours, lambda: self._restarted_at)
        return self._catching_up

    @property
    def catch_up_skipped(self) -> dict[str, str]:
        """The members that the latest `when_caught_up` skipped. Safe to read from any thread."""
        return {} if self._catching_up is None else {**self._catching_up.skipped}

    @property
    def may_offer(self) -> bool:
        """False if the node offers no file or folder because they are not loaded. Safe to read from any thread."""
        return self._sharing is not None

    @property
    def files(self) -> FileManager:
        return self._load_sharing()[0]

    @property
    def folders(self) -> FolderManager:
        return self._load_sharing()[1]

    @property
    def serving(self) -> FileServer:
        return self.files.serving

    def _load_sharing(self) -> tuple[FileManager, FolderManager]:
        if self._sharing is None:
            from twisted_p2p.nodes.files.diskthreads import DiskThreadPool
            from twisted_p2p.nodes.files.filemanager import FileManager
            from twisted_p2p.nodes.files.serving import FileServer
            from twisted_p2p.nodes.folders.manager import FolderManager

            serving = FileServer(DiskThreadPool(self.shell.clock, self._call_from_thread))
            files = FileManager(self.shell, self.puller, call, serving)
            self._sharing = files, FolderManager(files, self.date, self._data_dir)
            if self._have_jobs_ended:
                self._end_sharing()
            elif self._has_started:
                self._restore_shares()
        return self._sharing

    def _restore_shares(self) -> None:
        self.files.restore()
        self.folders.restore()

    def _end_sharing(self) -> None:
        self.folders.end()
        self.files.end()

    def _has_stored_shares(self) -> bool:
        database = getattr(self.shell, "offers", None)
        has_folders = self._data_dir is not None and os.path.exists(os.path.join(self._data_dir, "folders"))
        return has_folders or (database is not None and database.exists)

    def _start_lazy(self) -> None:
        """Serve and watch what the node shared before its restart. The shell has started."""
        self._has_started = True
        if self.shell.core.member_since is not None:
            self._restarted_at = self.shell.clock.seconds()
        if self._sharing is not None:
            self._restore_shares()
        elif self._has_stored_shares():
            self._load_sharing()

    def _end_jobs(self) -> None:
        """Cancel all transfers and pull jobs, because the node is stopping."""
        self._have_jobs_ended = True
        if self._sharing is not None:
            self._end_sharing()
        if self._puller is not None:
            self._puller.stop()

    def _end_waits(self) -> None:
        """Fail the calls that wait for other peers, because the node has left."""
        if self._catching_up is not None:
            self._catching_up.end()
        self.neighbours.end()
