"""Wires up the components of a node, starts and stops them in order, and routes the shell's events to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, succeed

from twisted_p2p.core.actions import Changed, Deliver, Gap, Kind, Polled, Seen, Talked
from twisted_p2p.core.shell import IPeerShell, Told
from twisted_p2p.errors import NotRunning
from twisted_p2p.net.children import ELSEWHERE, in_children, is_left_behind, notice
from twisted_p2p.net.clocks import date_of
from twisted_p2p.net.directory import PeerDirectory
from twisted_p2p.nodes.callbacks import Callbacks, call
from twisted_p2p.nodes.catchingup import CatchingUp
from twisted_p2p.nodes.contacts import Contacts
from twisted_p2p.nodes.direct import Direct, Directs, Respond
from twisted_p2p.nodes.files.disks import Disks
from twisted_p2p.nodes.files.files import Files
from twisted_p2p.nodes.files.serving import FILE, Serving
from twisted_p2p.nodes.inquiries import Inquiries
from twisted_p2p.nodes.listeners import Listeners
from twisted_p2p.nodes.messages import Encoder
from twisted_p2p.nodes.outbox import Outbox
from twisted_p2p.nodes.pull.puller import Puller
from twisted_p2p.nodes.reader import LogWaiters
from twisted_p2p.nodes.topology import MAP, Outline
from twisted_p2p.nodes.waiters import Waiters
from twisted_p2p.settings import Settings

if TYPE_CHECKING:
    from twisted_p2p.nodes.dictionary.opening import Dictionaries


class Parts:
    """The components behind the methods of one `Node`.

    Attributes:
        date: returns the Unix time.
        readers: wakes the readers of the log.
        inquiries: the pending `who_has` and `ask_all` calls.
        puller: requests data from other peers, for archives, dictionaries and files.
        dictionaries: None until the first dictionary is opened.
        listening, ready: the calls that wait until the node is listening, or has joined a network.
    """

    def __init__(self, reactor: Any, shell: IPeerShell, settings: Settings) -> None:
        self._reactor, self.shell = reactor, shell
        self.date = date_of(reactor)
        self.directory = PeerDirectory()
        self.contacts = Contacts(shell, settings.join, settings.discovers)
        self.callbacks = Callbacks()
        self._listeners = Listeners(shell.peer, self.callbacks)
        self.encoder = Encoder(shell.core.config.message_max, shell.core.config.bundle_bytes)
        self.readers = LogWaiters(shell)
        self.outbox = Outbox(shell, self.encoder, self.readers.wake)
        self.outline = Outline(shell)
        self.serving = Serving(Disks(shell.clock, getattr(reactor, "callFromThread", None)))
        own: dict[str, Respond] = {MAP: self.outline.answer, FILE: self.serving.answer}
        self.directs = Directs(shell, self._answer, self.encoder.encode, self.date, own)
        self.inquiries = Inquiries(shell, call)
        self.puller = Puller(shell, self.directs, self.inquiries)
        self.files = Files(shell, self.puller, call, self.serving)
        self.dictionaries: Dictionaries | None = None
        self.catching_up = CatchingUp(self)
        self.listening, self.ready = Waiters(), Waiters()
        self._genesis = settings.genesis
        self.is_listening = self._is_stopping = False
        self._is_elsewhere = False
        """Whether this process is a forked child, and the node runs in the parent."""
        shell.listeners.append(self.told)
        self.directory.subscribe(self._changed)
        in_children(self, Parts._forsake)

    @property
    def is_joining(self) -> bool:
        """Whether the node is trying to join a network, and is not a member yet."""
        return self.shell.core.member_since is None and bool(self._genesis or self.contacts)

    # --- start and stop

    def listen(self) -> None:
        """Start listening, unless the node is already listening. Raises CannotListen, LogError."""
        if not self.is_listening:
            self.shell.start()
            self.is_listening = True
            self.directory.set_own(self.shell.peer, self.shell.address)
            self.readers.open()
            self.files.restore()
            self.listening.wake()

    def begin(self) -> None:
        """Start joining the network."""
        self.directory.startService()
        self.contacts.begin(self._genesis)

    def end(self) -> Deferred[None]:
        """Send all queued messages, leave the network, and stop all components."""
        notice()
        if self._is_elsewhere:
            # Stopping anything here would affect the parent's connections.
            return succeed(None)
        # Closing the outbox resumes senders, and their next broadcast must fail: nothing would publish it.
        self._is_stopping = True
        self.outbox.close()
        self.contacts.end()
        self.files.end()
        self.puller.stop()
        self.inquiries.stop()
        if self.dictionaries is not None:
            self.dictionaries.end()
        left = self.shell.leave()
        self.directory.stopService()
        return left.addBoth(self._left)

    def _left(self, result: None) -> None:
        self.readers.end()
        self.catching_up.end()
        self.directs.end()
        self.listening.close()
        self.ready.close()
        return result

    def _forsake(self) -> None:
        """Determine whether the node stays with the parent. Called in a forked child process."""
        self._is_elsewhere = self.is_listening and is_left_behind(self._reactor)

    def check_here(self) -> None:
        """Raise NotRunning if this process is a forked child, and the node runs in the parent."""
        notice()
        if self._is_elsewhere:
            raise NotRunning(ELSEWHERE)

    def check_not_stopped(self) -> None:
        """Raise NotRunning if the node has been stopped. A node that has not started yet passes."""
        self.check_here()
        if self._is_stopping:
            raise NotRunning()

    def check_running(self) -> None:
        """Raise NotRunning if the node has not started, or has been stopped."""
        self.check_not_stopped()
        if not self.is_listening:
            raise NotRunning()

    # --- events from the shell

    def told(self, told: Told) -> None:
        """Route an event to the component that handles it."""
        if isinstance(told, Talked):
            self.directs.told(told)
            return
        if isinstance(told, Deliver):
            self._listeners.delivered(told.bundles)
        elif isinstance(told, Changed):
            self.directory.update(told)
        elif isinstance(told, Gap):
            self.callbacks.call(told)
        elif isinstance(told, Seen):
            self.inquiries.seen(told)
        elif isinstance(told, Polled):
            self.inquiries.polled(told)
        else:
            self._listeners.forked(told)
        self.readers.wake()

    def _changed(self, changed: Changed) -> None:
        self.contacts.told(changed)
        if changed.kind is Kind.READY:
            self.ready.wake()
        self.callbacks.call(changed)

    def _answer(self, direct: Direct) -> Any:
        """Call the application's handler for the topic of a direct message or request."""
        return self.callbacks.answering(direct.topic).function(direct)
