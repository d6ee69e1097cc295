"""`AsyncNetwork`, for asyncio programs: a peer in a thread of its own, with calls that can be awaited in any loop."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import attrs

from twisted_p2p.core.actions import Changed, Fork, Gap
from twisted_p2p.errors import LogError
from twisted_p2p.networks.awaiting import follow, in_loop, in_thread, outcome
from twisted_p2p.networks.loopcaller import AT_ONCE as AT_ONCE  # programs may import it from here
from twisted_p2p.networks.loopcaller import LoopCaller
from twisted_p2p.networks.nodethread import DELIVER_TIMEOUT
from twisted_p2p.networks.page import page_server
from twisted_p2p.networks.reading import AsyncMessages, Reading
from twisted_p2p.networks.threadedpeer import ThreadedPeer
from twisted_p2p.nodes.arguments import (
    check_callback,
    check_progress,
    read_cursor,
    read_seconds,
    read_wanted_topic,
)
from twisted_p2p.nodes.files.progress import read_sent
from twisted_p2p.nodes.messages import Message
from twisted_p2p.settings import PeerSettings, read_flag, takes_settings

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from twisted_p2p.core.actions import Banned, Receipt
    from twisted_p2p.networks.dictionaries import AsyncDictionary
    from twisted_p2p.networks.nodethread import NodeThread
    from twisted_p2p.nodes.archive.newcomer import HistoryProgress
    from twisted_p2p.nodes.direct import Direct
    from twisted_p2p.nodes.files.progress import Progress
    from twisted_p2p.store.paths import AnyPath


class AsyncNetwork:
    """A peer, for an asyncio program. It works in any running loop: with uvloop, in FastAPI, aiohttp or Jupyter.

        async with AsyncNetwork() as peer:     # starts on any free port, and leaves at the end
            peer.on_message(lambda message: print(message.value))
            await peer.join_network()
            await peer.broadcast("hello")

    The peer runs in its own thread, so it stays in the network even while the program keeps its loop busy. Callbacks
    run in the loop, one at a time, in order, and may be coroutine functions. If the loop ends before the peer is
    stopped, they wait until you call the peer in another loop.
    """

    # Python puts the name of the class before attributes that begin with "__", so subclasses may use every name.

    @takes_settings
    def __init__(self, host: str = "localhost", **settings: Unpack[PeerSettings]) -> None:
        """Create a peer; `start` starts it. Arguments and exceptions are those of `Network`."""
        self.__caller: LoopCaller | None = None
        self.__peer = ThreadedPeer(host, settings, self.__make_caller)

    def __make_caller(self, reactor: Any, is_over: Callable[[], bool]) -> LoopCaller:
        self.__caller = LoopCaller(reactor, is_over)
        return self.__caller

    def __move(self) -> None:
        """The program goes on in this loop. So do the callbacks, if their loop does not run any more."""
        if self.__caller is not None:
            with contextlib.suppress(RuntimeError):  # `messages` may be called before a loop runs
                self.__caller.move()

    def __life(self) -> NodeThread:
        """The running peer. Raises NotRunning."""
        life = self.__peer.current()
        self.__move()
        return life

    # --- life

    async def start(self, port: int | str = 0) -> None:
        """Listen on a port: see `Network.start`."""
        starting = in_thread(lambda: self.__peer.start(port))
        try:
            await asyncio.shield(starting)
        except asyncio.CancelledError:
            # Nobody would stop the peer.
            await asyncio.wait([starting])
            await in_thread(self.__peer.stop)
            raise
        self.__move()

    async def stop(self) -> None:
        """Leave the network, let the callbacks finish, and stop the peer: see `Network.stop`."""
        self.__move()
        refusal = await asyncio.shield(in_thread(self.__peer.stop))
        if self.__caller is not None:
            await self.__caller.finish(DELIVER_TIMEOUT)
        if refusal is not None:
            raise refusal

    async def __aenter__(self) -> AsyncNetwork:
        await self.start()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            await self.stop()
        except LogError:
            if kind is None:
                raise

    async def join_network(
        self,
        ip: str | Sequence[tuple[str, int] | str] | None = None,
        port: int | str | None = None,
        timeout: float | None = 30.0,
    ) -> None:
        """Join the network of the peer at an address. It is tried again until it works, or until you cancel the call.

        Arguments and exceptions are those of `Network.join_network`.
        """
        contacts, patience = self.__peer.contacts_of(ip, port), read_seconds("timeout", timeout)
        life = self.__life()
        life.end_setup()
        joins = life.joins
        joining = joins.begin(contacts)
        try:
            await asyncio.wait_for(asyncio.wrap_future(joining.future), patience)
        except asyncio.TimeoutError:  # up to Python 3.10 it is no TimeoutError
            await asyncio.wrap_future(joins.give_up(joining, patience))
        except asyncio.CancelledError:
            joins.give_up(joining, patience)
            raise

    async def invite(self, days: int = 7) -> str:
        """Return an invitation, one line with which others can join: see `Network.invite`."""
        return await outcome(self.__life().do(lambda node: node.invite(days)))

    async def when_caught_up(self, timeout: float | None = 30.0) -> None:
        """Wait until this peer has all messages that the others had when it joined: see `Network.when_caught_up`.

        The callbacks have had them all, and have returned.
        """
        patience = read_seconds("timeout", timeout)
        await outcome(self.__life().when_caught_up(patience))

    @property
    def catch_up_skipped(self) -> dict[str, str]:
        """The members that the latest successful `when_caught_up` skipped: see `Network.catch_up_skipped`."""
        return self.__life().node.catch_up_skipped

    async def reload(self) -> None:
        """Read the network key file, the allow and deny files and the bans again: see `Network.reload`."""
        await outcome(self.__life().do(lambda node: node.reload()))

    # --- what there is

    @property
    def peer(self) -> str:
        """The id of this peer, 64 hex digits. It changes with each start, unless the peer has a data directory."""
        return self.__peer.current().node.peer

    @property
    def port(self) -> int:
        """The port on which this peer listens."""
        return self.__peer.current().node.port

    @property
    def nodes_in_network(self) -> list[dict[str, str | int]]:
        """All peers of the network, with this one: [{"ip_addr", "port", "peer"}, ...]; empty before the start."""
        return self.__peer.entries(lambda node: node.nodes_in_network)

    @property
    def connections(self) -> list[dict[str, str | int]]:
        """The neighbours of this peer, in the same form."""
        return self.__peer.entries(lambda node: node.connections)

    @property
    def bans(self) -> list[Banned]:
        """The peers and IP addresses that are banned for a while, because they have repeatedly broken the rules."""
        return self.__peer.current().node.bans

    def about(self, peer: str) -> dict[str, str]:
        """Return the facts that a peer has published about itself: see `Network.about`."""
        return self.__peer.current().node.about(peer)

    async def open_page(
        self,
        port: int | str = 0,
        host: str = "127.0.0.1",
        *,
        folder: AnyPath | None = None,
        origins: Iterable[str] = (),
    ) -> str:
        """Show the network on a web page, until this peer stops, and return its address: see `Network.open_page`."""
        life = self.__life()
        return await outcome(life.do(page_server(life, port, host, folder, origins)))

    async def set_about(self, about: Mapping[str, str]) -> None:
        """Publish facts about this peer, in place of the earlier ones; see `Network.set_about`."""
        self.__peer.settings = attrs.evolve(self.__peer.settings, about=about)
        if self.__peer.life is not None:
            await outcome(self.__life().do(lambda node: node.set_about(about)))

    async def lift(self, subject: str) -> bool:
        """End the ban of a peer or an address: see `Network.lift`."""
        return await outcome(self.__life().do(lambda node: node.lift(subject)))

    # --- messages

    async def broadcast(self, value: Any, topic: str = "") -> str:
        """Send a JSON value to all other peers, and return the id of the message: see `Network.broadcast`."""
        life = self.__life()
        prepared = life.node.prepare(value, topic)
        begun = life.publishing.begin(prepared)
        if begun is not None:
            await outcome(begun)
        return prepared.id

    async def send(self, peer: str, value: Any, topic: str = "") -> None:
        """Send a JSON value to one peer only, and wait until its `on_direct` callback has it: see `Network.send`."""
        await outcome(self.__life().ask(lambda node: node.send(peer, value, topic)))

    async def ask(self, peer: str, value: Any, topic: str = "", timeout: float | None = 30.0) -> Any:
        """Ask one peer, and return the value that its `on_direct` callback returns: see `Network.ask`.

        If you cancel the call, the question is withdrawn.
        """
        return await outcome(self.__life().ask(lambda node: node.ask(peer, value, topic, timeout)))

    async def ask_all(self, value: Any, topic: str = "", timeout: float = 5.0) -> dict[str, Any]:
        """Ask all peers, and return their answers, by peer: see `Network.ask_all`."""
        return await outcome(self.__life().ask(lambda node: node.ask_all(value, topic, timeout)))

    def on_direct(self, callback: Callable[[Direct], Any], topic: str | None = None) -> None:
        """Call `callback` with each message and question that another peer sends to this one only.

        The callback runs in the loop, and may be a coroutine function. Questions are answered at the same time,
        messages of the same peer one after another. If the other peer withdraws its question, the coroutine is
        cancelled. Otherwise this is like `Network.on_direct`.
        """
        check_callback("on_direct", callback, may_wait=True)
        self.__peer.callbacks.answer_by(callback, read_wanted_topic(topic))
        self.__move()

    async def who_has(
        self,
        message: str | dict[str, Any],
        timeout: float | None = 10.0,
        progress: Callable[[Receipt], object] | None = None,
    ) -> Receipt:
        """Wait until all peers have a message that this peer has broadcast, and say which have it: see
        `Network.who_has`.

        `progress` may be a coroutine function.
        """
        patience = read_seconds("timeout", timeout)
        read_sent(message)
        check_progress("who_has", progress, may_wait=True)
        life = self.__life()
        return await follow(lambda tell: life.ask(lambda node: node.who_has(message, patience, tell)), progress)

    async def share(self, file: AnyPath | bytes, name: str | None = None) -> dict[str, Any]:
        """Offer a file of any size, or bytes, to all peers: see `Network.share`."""
        return await outcome(self.__life().ask(lambda node: node.share(file, name)))

    @property
    def shared(self) -> list[dict[str, Any]]:
        """All files that this peer offers, shared or fetched: the result of `share`, and the `path` on this machine."""
        # To look at the disks takes a moment, for which the loop would stand still. The next call knows more.
        life = self.__peer.current()
        life.do(lambda node: node.shared)
        return life.node.shared_lately

    async def unshare(self, file: Any) -> bool:
        """Stop offering a file that was shared or fetched: see `Network.unshare`."""
        return await outcome(self.__life().do(lambda node: node.unshare(file)))

    async def fetch(
        self,
        file: Any,
        path: AnyPath | None = None,
        timeout: float | None = 60.0,
        progress: Callable[[Progress], object] | None = None,
        overwrite: bool = False,
    ) -> Any:
        """Fetch a file from all peers that have parts of it: see `Network.fetch`.

        `progress` may be a coroutine function. If you cancel the call, it leaves `NAME.part`, so that you can continue
        later.
        """
        check_progress("fetch", progress, may_wait=True)
        life = self.__life()
        return await follow(
            lambda tell: life.ask(lambda node: node.fetch(file, path, timeout, tell, overwrite)), progress
        )

    async def dictionary(self, name: str) -> AsyncDictionary:
        """A dictionary that all peers share: see `Network.dictionary`."""
        from twisted_p2p.networks.dictionaries import AsyncDictionary, open_dictionary  # many programs have none

        return await outcome(open_dictionary(self.__life(), name, AsyncDictionary))

    def messages(
        self, after: int | None = None, own: bool = False, timeout: float | None = None, topic: str | None = None
    ) -> AsyncMessages:
        """Read messages and gaps from the log, beginning behind a cursor, and then those that arrive.

            async for item in peer.messages(after=cursor):
                if not isinstance(item, Gap):           # then it is a Message
                    ...
                cursor = item.cursor                    # store it in the same transaction as your changes

        This is like `Network.messages`. If you cancel a wait, nothing is lost: the next one gets what has arrived.
        """
        cursor, with_own, patience = read_cursor(after), read_flag("own", own), read_seconds("timeout", timeout)
        about = read_wanted_topic(topic)
        life = self.__life()
        # What arrives before the peer's thread comes to it is after this call, too.
        begin = life.cursor if cursor is None else cursor
        return AsyncMessages(Reading(life, lambda node: node.messages(begin, with_own, about), patience))

    def all_messages(
        self,
        own: bool = False,
        timeout: float | None = None,
        topic: str | None = None,
        progress: Callable[[HistoryProgress], object] | None = None,
    ) -> AsyncMessages:
        """Read all messages from the first one of the network: first from an archive, then from the log, then new ones.

        This is like `Network.all_messages`; `progress` is called in the loop.
        """
        with_own, patience = read_flag("own", own), read_seconds("timeout", timeout)
        about = read_wanted_topic(topic)
        check_progress("all_messages", progress)
        life, tell = self.__life(), None if progress is None else in_loop(progress)
        return AsyncMessages(Reading(life, lambda node: node.all_messages(with_own, about, tell), patience))

    def on_message(self, callback: Callable[[Message], object], topic: str | None = None) -> None:
        """Call `callback` with every message that another peer broadcasts, or only with those of one topic.

        It may be a coroutine function. You can add callbacks at any time. If a callback raises an exception, it is
        logged, and everything continues. Early messages are held as described in `Network.on_message`.
        """
        check_callback("on_message", callback, may_wait=True)
        self.__peer.add_callback(Message, callback, read_wanted_topic(topic))
        self.__move()

    def on_change(self, callback: Callable[[Changed], object]) -> None:
        """Call `callback`, perhaps a coroutine function, when peers or neighbours change; see `Network.on_change`."""
        check_callback("on_change", callback, may_wait=True)
        self.__peer.add_callback(Changed, callback)
        self.__move()

    def on_gap(self, callback: Callable[[Gap], object]) -> None:
        """Call `callback`, which may be a coroutine function, when messages are lost: see `Network.on_gap`."""
        check_callback("on_gap", callback, may_wait=True)
        self.__peer.add_callback(Gap, callback)
        self.__move()

    def on_fork(self, callback: Callable[[Fork], object]) -> None:
        """Call `callback`, which may be a coroutine function, when a peer has signed two different bundles: see
        `Network.on_fork`."""
        check_callback("on_fork", callback, may_wait=True)
        self.__peer.add_callback(Fork, callback)
        self.__move()

    def remove_callback(self, callback: Callable[[Any], Any]) -> bool:
        """Never call `callback` again, whichever methods it was given to. Returns whether it was there.

        A call that has begun, and waits for something, goes on.
        """
        return self.__peer.callbacks.remove(callback)
