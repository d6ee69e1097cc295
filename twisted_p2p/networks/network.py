"""`Network`, for plain programs: calls that wait until they are done, and callbacks in a thread of their own."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NoReturn

import attrs
from twisted.logger import Logger

from twisted_p2p.core.actions import Changed, Fork, Gap
from twisted_p2p.net.children import notice
from twisted_p2p.networks.page import page_server
from twisted_p2p.networks.reading import Messages, Reading
from twisted_p2p.networks.threadcaller import ThreadCaller
from twisted_p2p.networks.threadedpeer import ThreadedPeer, running
from twisted_p2p.networks.waiting import follow, outcome, wait_to_join
from twisted_p2p.nodes.arguments import (
    check_callback,
    check_progress,
    read_cursor,
    read_seconds,
    read_wanted_topic,
)
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.files.progress import read_sent
from twisted_p2p.nodes.messages import Message
from twisted_p2p.settings import PeerSettings, read_flag, takes_settings

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from twisted_p2p.core.actions import Banned, Receipt
    from twisted_p2p.networks.dictionaries import Dictionary
    from twisted_p2p.nodes.archive.newcomer import HistoryProgress
    from twisted_p2p.nodes.files.progress import Progress
    from twisted_p2p.nodes.reader import Item
    from twisted_p2p.store.paths import AnyPath


class Network:
    """A peer, for a plain program: each call returns once it is done.

        with Network() as peer:     # starts on any free port, and stops at the end
            peer.on_message(lambda message: print(message.value))
            peer.join_network()
            peer.broadcast("hello")

    The peer runs in a background thread, so a program may have several. Callbacks run one at a time, in order, in
    another thread, and may call any method. When the program ends, it stops all peers that are still running.
    """

    # Python puts the name of the class before attributes that begin with "__", so subclasses may use every name.

    log = Logger()  # public API, for subclasses

    @takes_settings
    def __init__(self, host: str = "localhost", **settings: Unpack[PeerSettings]) -> None:
        """Create a peer; `start` starts it.

        Args:
            host: the address of this machine on which to listen, and at which other peers reach this one.
            settings: those of `PeerSettings`, by name.
        Raises:
            BadAddress: a host or an address is not valid, or other peers can't reach this one there.
            DataDirError, AccessError: a path is empty, invalid or ambiguous.
            TypeError, ValueError: another argument is not valid.
        """
        self.__peer = ThreadedPeer(host, settings, ThreadCaller)
        self.__peer.face = self

    # --- life

    def start(self, port: int | str = 0) -> None:
        """Listen on a port. The peer is then a network of one, which other peers can join.

        Args:
            port: 0 means any free port.
        Raises:
            BadAddress: the port is not valid.
            CannotListen: another program uses the port, or this machine does not have the address.
            DataDirError, LogError: the data directory can't be used.
            AccessError: a file that says who may join can't be read.
        """
        self.__peer.start(port)

    def stop(self) -> None:
        """Send all waiting messages, leave the network, let the callbacks finish, and stop the peer.

        This takes a few seconds at most, and up to 10 more if callbacks are slow. It does nothing if the peer is not
        running. The peer can be started again. It is then a new peer, with a new id, unless it has a data directory.

        Raises:
            LogError: the log could not be written, and the last messages were not sent; the text says how many. The
                peer has stopped all the same.
        """
        refusal = self.__peer.stop()
        if refusal is not None:
            raise refusal

    def __reduce__(self) -> NoReturn:
        raise TypeError("A Network can't be handed to another process, nor copied: make and start one there.")

    @staticmethod
    def running() -> list[Network]:
        """List the peers that are running in this program, the oldest first.

        So you can stop a peer even if no variable refers to it any more:

            for peer in Network.running():
                peer.stop()
        """
        return [Network.__face_of(peer) for peer in [*running]]

    @staticmethod
    def __face_of(peer: ThreadedPeer) -> Network:
        if peer.face is None:  # an `AsyncNetwork` has made it
            peer.face = Network.__new__(Network)
            peer.face.__peer = peer
        return peer.face

    def __enter__(self) -> Network:
        notice()
        if self.__peer.life is None:
            self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        refusal = self.__peer.stop(is_interrupted=kind is KeyboardInterrupt)
        if refusal is not None and kind is None:
            raise refusal

    def join_network(
        self,
        ip: str | Sequence[tuple[str, int] | str] | None = None,
        port: int | str | None = None,
        timeout: float | None = 30.0,
    ) -> None:
        """Join the network of the peer at an address. It is tried again until it works.

        The call returns as soon as this peer is in a network, even if another peer has admitted it.

        Without an address, the peer joins whoever is there: at 127.0.0.1:5050, else in another program of this user on
        this machine, else on the local network, if others there can reach this peer (`lan`). If nobody is there, it
        begins the network, and meets the others when they come.

        Args:
            ip: a host name or address, or HOST:PORT; or a list of such addresses with ports, of which any will do; or
                an invitation from `invite`. By default those of the argument `join`, if there are any.
            port: 5050 by default, unless `ip` has a port.
            timeout: in seconds; None means no limit.
        Raises:
            BadAddress: an address is not valid.
            JoinError: the peer has not joined in time, or can't join: the address is in another network, has another
                version, or is its own. The peer is then what it was before: a member, or a network of one, which others
                can join.
        """
        contacts, patience = self.__peer.contacts_of(ip, port), read_seconds("timeout", timeout)
        life = self.__peer.current()
        life.end_setup()
        wait_to_join(life.joins, contacts, patience)

    def invite(self, days: int = 7) -> str:
        """Return an invitation: one line with which others can join, by `join_network(line)` or `p2p run --join -`.

        Whoever sees the line can join, too, read all messages that are kept, and invite others, until the network has
        another key.

        Args:
            days: for how long the line should be used; 0 means for ever. This does not keep anybody out.
        Raises:
            DataDirError: the data directory can't be written.
            ValueError: this is no number of days.
            NotRunning
        """
        return outcome(self.__peer.current().do(lambda node: node.invite(days)))

    def when_caught_up(self, timeout: float | None = 30.0) -> None:
        """Wait until this peer has all messages that the others had when it joined, or when you call this.

            with Network(history=History()) as peer:
                peer.on_message(add)
                peer.join_network()
                peer.when_caught_up()  # `add` has been called with all earlier messages

        With `history` that includes those from before it joined, and after a restart those that it has missed. The
        callbacks have had them all, and `messages` finds them in the log. A peer that is alone has caught up. After a
        restart, this may take 20 seconds if the machine of a peer that it knows does not answer.

        Every live member is asked; see [the exact meaning](../guides/dictionary.md#complete-and-caught-up), and
        `catch_up_skipped`.

        Args:
            timeout: in seconds; None means no limit.
        Raises:
            NotCaughtUp: messages are still missing, the peer has not joined, or the state of the members in its
                `unknown` is not known. This is also a TimeoutError.
            NotRunning
        """
        patience = read_seconds("timeout", timeout)
        outcome(self.__peer.current().when_caught_up(patience))

    @property
    def catch_up_skipped(self) -> dict[str, str]:
        """The members that the latest successful `when_caught_up` skipped: the reason, by peer id.

        Messages that only these members have may be missing.
        """
        return self.__peer.current().node.catch_up_skipped

    def reload(self) -> None:
        """Read the network key file, the allow and deny files and the bans again.

        Links to peers that are no longer admitted are ended.

        Raises:
            AccessError, DataDirError: one of the files can't be read. Nothing is changed then.
        """
        outcome(self.__peer.current().do(lambda node: node.reload()))

    def open_page(
        self,
        port: int | str = 0,
        host: str = "127.0.0.1",
        *,
        folder: AnyPath | None = None,
        origins: Iterable[str] = (),
    ) -> str:
        """Show the network on a web page, until this peer stops.

            print(peer.open_page())  # http://127.0.0.1:40123/

        Args:
            port: 0 means any free port.
            host: the address of this machine on which to serve the page. If other machines can reach it, it needs a
                token.
            folder: a folder with web pages of your own, which are served at `own/` below the address of the page. They
                can use the HTTP API.
            origins: other sites whose pages may use the HTTP API, such as "http://localhost:3000".
        Returns:
            The address of the page. If it has a token, anybody who knows it can read all messages, and send in the name
            of this peer.
        Raises:
            BadAddress: the port, the host or an origin is not valid.
            ValueError: there is no such folder.
            CannotListen: another program uses the port, or this machine does not have the address.
        """
        life = self.__peer.current()
        return outcome(life.do(page_server(life, port, host, folder, origins)))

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

    def lift(self, subject: str) -> bool:
        """End the ban of a peer or an address, and return whether there was one.

        Raises:
            DataDirError: the file of bans can't be written.
        """
        return outcome(self.__peer.current().do(lambda node: node.lift(subject)))

    def about(self, peer: str) -> dict[str, str]:
        """Return the facts that a peer has published about itself; {} if it has none, or is not known.

        Raises:
            TypeError, ValueError: this is not the id of a peer.
        """
        return self.__peer.current().node.about(peer)

    def set_about(self, about: Mapping[str, str]) -> None:
        """Publish facts about this peer, in place of the earlier ones. They also apply after the next start.

        All peers get them within a second, and those that are away when they are back. Changes are sent at most once in
        10 seconds, and only the last one. Each costs every peer some traffic, so use them for facts that change every
        few hours at most.

        Args:
            about: a dict of texts. Together they may have 383 characters, encoded as in a URL. Names that begin with
                "p2p" are reserved.
        Raises:
            TypeError, ValueError: it is something else.
        """
        self.__peer.settings = attrs.evolve(self.__peer.settings, about=about)
        if self.__peer.life is not None:
            outcome(self.__peer.current().do(lambda node: node.set_about(about)))

    # --- messages

    def broadcast(self, value: Any, topic: str = "") -> str:
        """Send a JSON value to all other peers. The call waits while the network can't take more messages.

        It does not wait until the message is in the log, which takes some milliseconds. `who_has(id, timeout=0)` does,
        so a message is not lost if the process is killed after that, and this peer has a data directory.

        Args:
            topic: a label of up to 64 characters; programs can listen to certain topics only.
        Returns:
            The id of the message, 64 hex digits.
        Raises:
            MessageTooBig, NotJSON, NotRunning
            LogError: the log can't be written. This may also concern earlier messages; the text says how many.
        """
        life = self.__peer.current()
        prepared = life.node.prepare(value, topic)
        life.publishing.publish(prepared)
        return prepared.id

    # --- to one peer

    def send(self, peer: str, value: Any, topic: str = "") -> None:
        """Send a JSON value to one peer only, and wait until its `on_direct` callback has it.

        Messages to the same peer arrive in the order of the calls, each once the callback of the one before has
        returned. They are not stored for a peer that is away.

        Args:
            peer: the id of the peer, such as `message.origin`.
            topic: a label of up to 64 characters.
        Raises:
            PeerAway: the peer can't be reached; nothing was sent.
            PeerLost: the link has broken. The message may have arrived or not, and is not sent again.
            AskError: the peer has no callback for this topic, or is busy.
            LogError: this peer can't write its own log, and has stopped until it can.
            MessageTooBig, NotJSON, NotRunning
            TypeError, ValueError: this is not the id of another peer, or the topic is not valid.
        """
        outcome(self.__peer.current().ask(lambda node: node.send(peer, value, topic)))

    def ask(self, peer: str, value: Any, topic: str = "", timeout: float | None = 30.0) -> Any:
        """Ask one peer, and return the value that its `on_direct` callback returns.

        The question and the answer may have up to 256 KiB each. Questions to the same peer arrive in the order of the
        calls. Up to 64 of them are open at a time, and further ones wait.

        Args:
            timeout: in seconds; None means no limit.
        Raises:
            NoAnswer: there was no answer in time. This is also a TimeoutError.
            AskError: the callback has failed: the log of the other peer says why. If it has raised an AskError, this
                one has the same text. Or the peer has no callback for this topic, has just been restarted, or is busy:
                it takes 64 open questions from one peer, and 1,000 from all.
            PeerAway, PeerLost, MessageTooBig, NotJSON, NotRunning, LogError, TypeError, ValueError: as for `send`.
        """
        return outcome(self.__peer.current().ask(lambda node: node.ask(peer, value, topic, timeout)))

    def ask_all(self, value: Any, topic: str = "", timeout: float = 5.0) -> dict[str, Any]:
        """Ask all peers, and return the values that their `on_direct` callbacks return: {id of the peer: answer, ...}.

        The call waits until all have answered, or for `timeout` seconds, which may be up to 60. A peer is missing if it
        has not answered in time, has no callback for this topic, or if its callback has failed. A question may have up
        to 16 KiB, and an answer 4 KiB. You can ask ten questions at once, and then one per second; further ones wait.
        If the turn of a question does not come within the timeout, nobody is asked, and the result is empty.

        Raises:
            MessageTooBig, NotJSON, NotRunning, LogError, TypeError, ValueError: as for `send`.
        """
        return outcome(self.__peer.current().ask(lambda node: node.ask_all(value, topic, timeout)))

    def on_direct(self, callback: Callable[[Direct], Any], topic: str | None = None) -> None:
        """Call `callback` with each message and question that another peer sends to this one only.

        The value that it returns is the answer; it can be any JSON value. To refuse an answer, raise AskError with a
        text. Questions of one peer about one topic are answered in order, and all others at the same time: up to 64
        callbacks run at once, each in its own thread, and up to 8 of them for one peer. So a callback may itself ask
        another peer.

        Args:
            topic: the topic that it answers; None means all topics without a callback of their own. If a topic gets
                several callbacks, the last one counts. Topics that begin with "p2p" are reserved.
        Raises:
            TypeError, ValueError: this is not a function, or the topic is not valid.
        """
        check_callback("on_direct", callback)
        self.__peer.callbacks.answer_by(callback, read_wanted_topic(topic))

    # --- files

    def share(self, file: AnyPath | bytes, name: str | None = None) -> dict[str, Any]:
        """Offer a file of any size, or bytes, to all peers. Broadcast the result, so that they can `fetch` it.

            peer.broadcast(peer.share("film.mkv"), topic="films")

        The file is not copied. It is offered from its place until it changes, and again after a restart with the same
        data directory. Bytes are offered until this peer stops.

        Args:
            file: a path, or bytes, of which up to 64 MiB are kept in memory.
            name: the name that other peers get; by default the name of the file.
        Returns:
            {"file": the file's id, "size": its size in bytes, "name": its name}, once the file has been read.
        Raises:
            FileError: the file can't be shared; the text says why.
            NotRunning
        """
        return outcome(self.__peer.current().ask(lambda node: node.share(file, name)))

    @property
    def shared(self) -> list[dict[str, Any]]:
        """All files that this peer offers, shared or fetched: the result of `share`, and the `path` on this machine."""
        return outcome(self.__peer.current().do(lambda node: node.shared))

    def unshare(self, file: Any) -> bool:
        """Stop offering a file that was shared or fetched. Returns whether it was offered.

        Args:
            file: the result of `share`, or the id in it.
        """
        return outcome(self.__peer.current().do(lambda node: node.unshare(file)))

    def fetch(
        self,
        file: Any,
        path: AnyPath | None = None,
        timeout: float | None = 60.0,
        progress: Callable[[Progress], object] | None = None,
        overwrite: bool = False,
    ) -> Any:
        """Fetch a file from all peers that have parts of it. Each part is checked. This peer then offers the file, too.

            peer.fetch(message.value, "film.mkv", progress=print)

        Until the file is complete, its name is `NAME.part`. If the transfer was interrupted, call this again to
        continue.

        Args:
            file: the result of `share` at another peer, or the id in it.
            path: where to save it: a new file, or a folder, in which it gets its own name without dangerous parts.
                None: return the content, up to 64 MiB.
            timeout: give up if nothing arrives for so many seconds; None means no limit.
            progress: called with a `Progress` a few times per second, and at the end, in this thread.
            overwrite: replace an existing file.
        Returns:
            The path, or the content as bytes.
        Raises:
            FileAbsent: the timeout has passed, and every live peer denies having the file. This is also a NoAnswer.
            NoAnswer: the timeout has passed, and it is unknown whether a live peer can deliver the missing parts.
            FileError: the file exists already, or can't be written.
            NotRunning, TypeError, ValueError
        """
        check_progress("fetch", progress)
        life = self.__peer.current()
        return follow(lambda tell: life.ask(lambda node: node.fetch(file, path, timeout, tell, overwrite)), progress)

    # --- dictionaries

    def dictionary(self, name: str) -> Dictionary:
        """A dictionary that all peers share. Every call with the same name returns the same object.

            scores = peer.dictionary("scores")
            scores.when_complete()              # it has all that the others have
            scores["ann"] = 3

        Args:
            name: 1 to 49 printable characters.
        Raises:
            NotRunning, TypeError, ValueError
        """
        from twisted_p2p.networks.dictionaries import Dictionary, open_dictionary  # many programs have none

        return outcome(open_dictionary(self.__peer.current(), name, Dictionary))

    # --- reading

    def who_has(
        self,
        message: str | dict[str, Any],
        timeout: float | None = 10.0,
        progress: Callable[[Receipt], object] | None = None,
    ) -> Receipt:
        """Wait until all peers have a message that this peer has broadcast, or a file, and say which have it.

            print(peer.who_has(peer.broadcast("hello")))  # 47 of 48 have it, 1 gone
            film = peer.share("film.mkv")
            peer.who_has(film, timeout=None, progress=print)  # 1 of 2 has it, 1 waiting

        It does not wait for peers that leave or fail meanwhile. A peer has a file once all of it is there and checked.

        In a network of 1,000 peers this takes about 0.1 seconds, and 300 bytes per peer.

        Args:
            message: the id of the message; or what `share` has returned, here or at another peer.
            timeout: in seconds. After that, the receipt lists the peers that are still missing. None means no limit.
            progress: called with each newer receipt, in this thread.
        Raises:
            UnknownMessage: this peer has not broadcast the message since its start, or its log has dropped it. Only the
                last 10,000 messages are known.
            NotRunning
        """
        patience = read_seconds("timeout", timeout)
        read_sent(message)
        check_progress("who_has", progress)
        life = self.__peer.current()
        return follow(lambda tell: life.ask(lambda node: node.who_has(message, patience, tell)), progress)

    def messages(
        self, after: int | None = None, own: bool = False, timeout: float | None = None, topic: str | None = None
    ) -> Iterator[Item]:
        """Read messages and gaps from the log, beginning behind a cursor, and then those that arrive.

            for item in peer.messages(after=cursor):
                if not isinstance(item, Gap):           # then it is a Message
                    ...
                cursor = item.cursor                    # store it in the same transaction as your changes

        If the peer has a data directory, such a program processes each message exactly once, also if it crashes.

        The loop ends when the peer is stopped. A slow program loses nothing, because messages wait in the log. If the
        log drops messages before you read them, you get a Gap (see `MessageReader`). Several threads can read at the
        same time. If they take from the same iterator, each item goes to one of them.

        Args:
            after: the cursor of the last item that you have processed. 0 begins with the oldest message in the log,
                None with the next one that arrives.
            own: include the messages of this peer.
            timeout: end after so many seconds without an item; None means no limit.
            topic: only messages with this topic, and all gaps; None means all messages.
        Raises:
            TypeError, ValueError: an argument is not valid.
            NotRunning
        """
        cursor, with_own, patience = read_cursor(after), read_flag("own", own), read_seconds("timeout", timeout)
        about, life = read_wanted_topic(topic), self.__peer.current()
        begin = life.cursor if cursor is None else cursor
        return Messages(Reading(life, lambda node: node.messages(begin, with_own, about), patience))

    def all_messages(
        self,
        own: bool = False,
        timeout: float | None = None,
        topic: str | None = None,
        progress: Callable[[HistoryProgress], object] | None = None,
    ) -> Iterator[Item]:
        """Read all messages from the first one of the network: first from an archive, then from the log, then new ones.

            for item in peer.all_messages(progress=print):
                if not isinstance(item, Gap):           # then it is a Message
                    ...

        No message comes twice. You get a `Gap` for messages that no peer has any more. Items from an archive have the
        cursor 0. Once you have processed an item with a higher cursor, you can continue with `messages(after=cursor)`.

        Args:
            own: include the messages of this peer.
            timeout: end after so many seconds without an item, once the archive has been read; None means no limit.
            topic: only messages with this topic, and all gaps; None means all messages.
            progress: called with a `HistoryProgress` from time to time while an archive is read, in this thread.
        Raises:
            PeerAway: the network has no archive; `p2p archive` starts one.
            P2PError: no archive answers.
            NotRunning, TypeError, ValueError
        """
        with_own, patience = read_flag("own", own), read_seconds("timeout", timeout)
        check_progress("all_messages", progress)
        about, life = read_wanted_topic(topic), self.__peer.current()
        reports: deque[HistoryProgress] = deque(maxlen=1)
        reading = Reading(life, lambda node: node.all_messages(with_own, about, reports.append), patience)
        return Messages(reading, reports, progress)

    def on_message(self, callback: Callable[[Message], object], topic: str | None = None) -> None:
        """Call `callback` with every message that another peer broadcasts, or only with those of one topic.

        You can add callbacks at any time. If a callback raises an exception, it is logged, and everything continues.

        A peer with `data_dir` or `join` receives messages as soon as it starts. Until you call `join_network` or
        `when_caught_up`, or remove a message callback, it holds up to 10,000 messages (8 MiB) that no callback wants,
        and delivers them when you add one. If more arrive, a warning is logged at that time.
        """
        check_callback("on_message", callback)
        self.__peer.add_callback(Message, callback, read_wanted_topic(topic))

    def on_change(self, callback: Callable[[Changed], object]) -> None:
        """Call `callback` when a peer joins, leaves or fails, when neighbours change, and when this peer has joined."""
        check_callback("on_change", callback)
        self.__peer.add_callback(Changed, callback)

    def on_gap(self, callback: Callable[[Gap], object]) -> None:
        """Call `callback` with a Gap when messages are lost, because no peer has them any more.

        This also happens when 100,000 messages, or 64 MiB of them, wait for the callbacks. Further messages are then
        dropped until the waiting ones have been processed, and the Gap follows.
        """
        check_callback("on_gap", callback)
        self.__peer.add_callback(Gap, callback)

    def on_fork(self, callback: Callable[[Fork], object]) -> None:
        """Call `callback` when a peer has signed two bundles with the same number. This happens once for each stream.

        Two processes use the key of that peer, for example with copies of the same data directory, or the peer lies.
        Each peer keeps the bundle that arrived first, so other peers may have delivered the other one.
        """
        check_callback("on_fork", callback)
        self.__peer.add_callback(Fork, callback)

    def remove_callback(self, callback: Callable[[Any], Any]) -> bool:
        """Never call `callback` again, whichever methods it was given to. Returns whether it was there.

        A call that has begun in another thread goes on.
        """
        return self.__peer.callbacks.remove(callback)
