"""`Parts`: the parts of a node. It starts and ends them in the right order, and tells them what the shell tells."""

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
    """What the methods of one `Node` use.

    Attributes:
        date: tells seconds since 1970.
        readers: wakes those who read the log.
        inquiries: the calls of `who_has` and `ask_all`.
        puller: requests data from other peers, for archives, dictionaries and files.
        dictionaries: None until the first one is opened.
        listening, ready: the calls that wait until the node listens, or is in a network.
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
        """Whether the node runs in the process from which this one was forked."""
        shell.listeners.append(self.told)
        self.directory.subscribe(self._changed)
        in_children(self, Parts._forsake)

    @property
    def is_joining(self) -> bool:
        """Whether the node is not in a network yet, but tries to join one."""
        return self.shell.core.member_since is None and bool(self._genesis or self.contacts)

    # --- start and stop

    def listen(self) -> None:
        """Listen on the port, unless the node does so already. Raises CannotListen, LogError."""
        if not self.is_listening:
            self.shell.start()
            self.is_listening = True
            self.directory.set_own(self.shell.peer, self.shell.address)
            self.readers.open()
            self.files.restore()
            self.listening.wake()

    def begin(self) -> None:
        """Begin to join."""
        self.directory.startService()
        self.contacts.begin(self._genesis)

    def end(self) -> Deferred[None]:
        """Send all waiting messages, leave the network, and close everything."""
        notice()
        if self._is_elsewhere:
            # Anything else would affect the connections of the parent.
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
        """In a process that was forked from this one: find out whether the node stays with the parent."""
        self._is_elsewhere = self.is_listening and is_left_behind(self._reactor)

    def check_here(self) -> None:
        """Raises NotRunning if the node runs in the process from which this one was forked."""
        notice()
        if self._is_elsewhere:
            raise NotRunning(ELSEWHERE)

    def check_not_stopped(self) -> None:
        """Raises NotRunning if the node has been stopped. It may not have started yet."""
        self.check_here()
        if self._is_stopping:
            raise NotRunning()

    def check_running(self) -> None:
        """Raises NotRunning if the node was not started, or has been stopped."""
        self.check_not_stopped()
        if not self.is_listening:
            raise NotRunning()

    # --- what the shell tells

    def told(self, told: Told) -> None:
        """Pass something on to the part that it is for."""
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
        """Answer another peer by the callback for the topic."""
        return self.callbacks.answering(direct.topic).function(direct)
