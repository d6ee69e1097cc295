"""Plays the conversation on loopback sockets, with the three APIs, and prints the cells that differ.

    python -m tests.readers.sockets PART

It writes into the working directory, which should be empty. It is a program of its own because it ends without stopping
its twenty peers and hundreds of readers.
"""

import logging
import os
import shutil
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import attrs

from tests.readers.commands import Commands
from tests.readers.conversation import (
    CONFIG,
    EPHEMERAL_STEPS,
    STEPS,
    Conversation,
    answer_calls,
    ban,
    end,
    history,
    report,
)
from tests.readers.drivers import TIMEOUT, Asyncio, Blocking, Twisted
from tests.readers.items import Note, View, differences, item_of
from tests.readers.table import ARCHIVE_READERS, EPHEMERAL_READERS, FIRST, JOINED, READERS, Listener
from twisted_p2p import AsyncNetwork, History, Network, Node
from twisted_p2p.net.reactor_selection import make_reactor

HOST, GROUP = "127.0.0.1", "room"
BLOCKING = Blocking()


def in_parallel(function, arguments):
    with ThreadPoolExecutor(8) as pool:
        return [*pool.map(function, arguments)]


class Stage:
    """The speakers' network, and a driver for each API."""

    def __init__(self):
        self.twisted, self.address = Twisted(make_reactor()), None
        self.drivers = BLOCKING, Asyncio(), self.twisted
        self.speakers = [self.join(self.twisted, self.make_peer(self.twisted, name)) for name in ("ann", "bob", "eve")]

    def make_peer(self, driver, data_dir=None, **options):
        options |= {"config": CONFIG, "data_dir": data_dir}
        options |= {"join": [self.address]} if self.address else {"genesis": True}
        if driver is self.twisted:
            return driver.run(lambda: Node(driver.reactor, **options))
        return driver.run(lambda: (Network if driver is BLOCKING else AsyncNetwork)(HOST, **options))

    def start(self, driver, peer):
        driver.run(peer.startService if driver is self.twisted else peer.start)

    def join(self, driver, peer):
        self.start(driver, peer)
        driver.run(peer.when_ready if driver is self.twisted else peer.join_network)
        self.address = self.address or (HOST, peer.port)
        return peer

    def open_group(self, driver, peer, **options):
        group = driver.run(lambda: peer.group(GROUP, **options))
        if driver is self.twisted:
            driver.run(group.startService)
        return group

    def group_talk(self, **options):
        """Return the conversation in a group of the speakers, of which Ann is the founder."""
        groups = []
        for speaker in self.speakers:
            group = self.open_group(self.twisted, speaker, **options)
            invitation = self.invite(groups[0], f"speaker{len(groups)}") if groups else ()
            self.twisted.run(partial(group.join_network, *invitation))
            groups.append(group)
        return Conversation(self.twisted, *groups)

    def invite(self, founder, name):
        """Return the arguments with which a peer joins the founder's group."""
        return self.twisted.run(lambda: [founder.invite(name=name)] if founder.info.private else [])

    def listen(self, driver, role="", holds=0):
        """Start a listener in the main network. Its start-up buffer `holds` that many items before a reader exists."""
        peer = self.make_peer(driver, history=History())
        listener = Listener(driver.api + role, driver, peer, READERS + ARCHIVE_READERS)
        if not role:
            answer_calls(listener)
        if not holds:
            listener.create_readers(FIRST)
        self.start(driver, peer)
        listener.read_reference()
        if holds:
            driver.require(lambda: listener.received >= holds, f"{listener.name} lacks the history")
            listener.create_readers(FIRST)
        return self._complete(listener, peer.when_ready if driver is self.twisted else peer.join_network)

    def listen_in_group(self, driver, peer, talk, readers, role="", resumes=False, **options):
        group = self.open_group(driver, peer, **options)
        listener = Listener(f"{driver.api}{role}, group", driver, group, readers, resumes)
        if not role:
            answer_calls(listener)
        listener.create_readers(FIRST)
        listener.read_reference()
        return self._complete(listener, partial(group.join_network, *self.invite(talk.ann, driver.api.lower())))

    def _complete(self, listener, join):
        listener.driver.run(join)
        listener.driver.run(listener.peer.when_caught_up)
        listener.create_readers(JOINED)
        return listener


class Visitor:
    """A blocking peer with a data directory, in the main network and in the group."""

    def __init__(self, talks, name, **options):
        self._talks, self.peer = talks, Network(HOST, data_dir=name, **{"config": CONFIG} | options)
        self.peer.start()
        self.places = self.peer, self.peer.group(GROUP, config=options.get("config"))

    def join(self, address):
        self.peer.join_network(*address)
        self.places[1].join_network()
        return self

    def say(self, text):
        """Broadcast a bundle in each place, and wait until the log has it."""
        for each in self.places:
            each.who_has(each.broadcast(Note(text), "data"), timeout=0)

    def expect(self, *texts, marks=()):
        for talk in self._talks:
            talk.expect(*texts, marks=marks)


def gap_and_late(talks, address):
    """Ida's log drops unsent messages. Rex is restored from a copy, and Ida later brings a message that it has lost."""
    ids, allowed = [], Path("allowed")
    for name in "ida", "rex":
        visitor = Visitor(talks, name).join(address)
        visitor.say(name)
        visitor.expect(name)
        ids.append(visitor.peer.id)
        visitor.peer.stop()
    shutil.copytree("rex", "restored", ignore=shutil.ignore_patterns("control"))

    allowed.write_text("\n".join(ids), "utf-8")
    ida = Visitor(talks, "ida", allow_file=allowed, config=attrs.evolve(CONFIG, retention_count=1))
    for text in "dropped", "dropped", "dropped", "kept":
        ida.say(text)
    ida.peer.stop(timeout=0)
    allowed.write_text(HOST, "utf-8")
    ida, rex = (Visitor(talks, name, allow_file=allowed).join(address) for name in ("ida", "rex"))
    ida.expect("GAP", "kept")

    allowed.write_text("\n".join(ids), "utf-8")
    for each in ida, rex:
        each.peer.reload()
    BLOCKING.pause(1)  # for the other peers' links to close
    logs = [each.messages(timeout=TIMEOUT) for each in ida.places]
    rex.say("late")
    for log in logs:
        next(item for item in log if item_of(item).text == "late")
    for each in rex, ida:
        each.peer.stop(timeout=0)
    rex = Visitor(talks, "restored").join(address)
    rex.say("newer")
    rex.expect("newer")
    rex.peer.stop()
    ida = Visitor(talks, "ida").join(address)
    ida.expect("late", marks={"late"})
    ida.peer.stop()


def network_and_public_group(cleanup):
    """The three APIs, the commands and archives; listeners, newcomers, start-up buffers, and logs after a kill."""
    stage = Stage()
    main, room = talks = Conversation(stage.twisted, *stage.speakers), stage.group_talk()
    commands = Commands(Path.cwd(), stage.address)
    cleanup.callback(commands.kill_all)
    commands.peer("archive", "archive")
    commands.peer("archive", "group-archive", "--group", GROUP)

    def have_archives_joined():
        return stage.twisted.run(lambda: [len(each.ann.peers) for each in talks]) == [4, 3]

    BLOCKING.require(have_archives_joined, "An archive has not joined")
    in_parallel(history, talks)

    def listen(driver, role=""):
        listener = stage.listen(driver, role)
        return listener, stage.listen_in_group(
            driver, listener.peer, room, READERS + ARCHIVE_READERS, role, history=History()
        )

    starts = [*(partial(listen, each) for each in stage.drivers), partial(commands.start_daemons, GROUP)]
    main.listeners, room.listeners = zip(*in_parallel(lambda start: start(), starts), strict=True)
    in_parallel(lambda talk: talk.play(STEPS), talks)
    gap_and_late(talks, stage.address)
    in_parallel(end, talks)

    in_main, in_room = zip(*in_parallel(partial(listen, role=", newcomer"), stage.drivers), strict=True)
    held = in_parallel(partial(stage.listen, role=", held", holds=len(main.script)), stage.drivers[:2])
    cells = [*main.judge([*in_main, *held]), *room.judge(in_room)]

    commands.kill_all()
    for talk, place in zip(talks, Visitor(talks, "daemon").places, strict=True):
        daemon, items = talk.listeners[-1], [*map(item_of, place.messages(after=0, timeout=1))]
        cells.append((f"{daemon.name}: its log after a kill", differences(items, daemon.reference.items, View())))
    return cells


def special_group(steps, readers, cleanup, **options):
    """The three APIs in a private or an ephemeral group, with a ban."""
    stage = Stage()
    talk = stage.group_talk(**options)
    for driver in stage.drivers:
        peer = stage.join(driver, stage.make_peer(driver, driver.api))
        resumes = "ephemeral" not in options
        talk.listeners.append(stage.listen_in_group(driver, peer, talk, readers, resumes=resumes, **options))
    talk.play([*steps, ban, end])
    return talk.judge()


PARTS = {
    "network": network_and_public_group,
    "private": partial(special_group, STEPS, READERS, private=True),
    "ephemeral": partial(special_group, EPHEMERAL_STEPS, EPHEMERAL_READERS, ephemeral=True),
}


def main(part):
    with ExitStack() as cleanup:
        cells = PARTS[part](cleanup)
    print(report(cells))
    wrong = sum(bool(found) for _, found in cells)
    print(f"{wrong} of {len(cells)} cells differ.")
    return int(bool(wrong))


if __name__ == "__main__":
    logging.basicConfig()
    code = 2
    try:
        code = main(sys.argv[1])
    except Exception:  # noqa: BLE001  # The peers' threads would keep the process alive.
        traceback.print_exc()
    sys.stdout.flush()
    os._exit(code)
