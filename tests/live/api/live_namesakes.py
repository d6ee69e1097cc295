"""Tests that an invitation takes a program or an archive from a public group to the private one of the same name."""

import asyncio
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from queue import Queue

import pytest

from tests.live.cli.live_group_commands import p2p, start
from tests.live.processes import Peers, wait_until
from twisted_p2p import AsyncNetwork, JoinError, Message, Network, NotRunning

DEADLINE = 60.0


class Scene:
    """Cat has created a public group while Ann, the founder of the private one, was away."""

    def __init__(self, ann: Network, cat: Network) -> None:
        cat.join_network(*ann.address, timeout=DEADLINE)
        with ann.group("staff", private=True) as founder:
            founder.join_network(timeout=DEADLINE)
            self.line = founder.invite(name="bob")
        time.sleep(3)  # until the founder's record no longer advertises the group
        self.ann, self.outsider, self.outside = ann, cat.group("staff:public"), list[object]()
        self.outsider.on_message(lambda message: self.outside.append(message.value))
        self.outsider.join_network(timeout=DEADLINE)
        self.outsider.dictionary("pay")["account"] = "public"

    def open_private(self) -> Network:
        founder = self.ann.group("staff")
        founder.join_network(timeout=DEADLINE)
        return founder


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    with Network(data_dir=tmp_path / "ann", genesis=True) as ann, Network(data_dir=tmp_path / "cat") as cat:
        yield Scene(ann, cat)


def stored(tmp_path: Path) -> list[str]:
    return sorted(each.name for each in (tmp_path / "bob/groups").iterdir())


def test_blocking_api_returns_after_a_failure_and_then_switches(scene: Scene, tmp_path: Path) -> None:
    with Network(data_dir=tmp_path / "bob") as bob:
        bob.join_network(*scene.ann.address, timeout=DEADLINE)
        group, received = bob.group("staff"), Queue[Message]()
        group.on_message(received.put)
        unread = [group.subscribe(">", timeout=DEADLINE, **kind) for kind in ({}, {"resume": False}, {"after": 0})]
        group.join_network(timeout=DEADLINE)
        shared = group.share(b"a public file")
        with pytest.raises(JoinError, match="Could not join"):
            group.join_network(scene.line, timeout=1)
        assert stored(tmp_path) == ["staff"] and bob.group("staff") is group
        scene.outsider.broadcast("public")
        assert received.get(timeout=DEADLINE).value == "public"
        old = group.dictionary("pay")
        wait_until(lambda: old.get("account") == "public", "the public write")

        founder = scene.open_private()
        group.join_network(scene.line, timeout=DEADLINE)
        founder.broadcast("private")
        group.broadcast("reply")
        assert received.get(timeout=DEADLINE).value == "private"
        assert [next(each).value for each in unread] == ["private"] * 3
        with pytest.raises(NotRunning):
            old["late"] = 1
        for each in group, founder:
            each.dictionary("pay").when_complete(timeout=DEADLINE)
            assert dict(each.dictionary("pay")) == {}
        assert not group.unshare(shared) and scene.outside == []
    assert stored(tmp_path) == ["staff", "staff.public-1"]
    with Network(data_dir=tmp_path / "bob") as bob:
        bob.group("staff").join_network(timeout=DEADLINE)
        assert [each.private for each in bob.groups] == [True]


@pytest.mark.parametrize("method", ["on_message", "subscribe", "on_direct"])
def test_callback_of_the_public_group_can_use_the_invitation(scene: Scene, tmp_path: Path, method: str) -> None:
    with Network(data_dir=tmp_path / "bob") as bob:
        bob.join_network(*scene.ann.address, timeout=DEADLINE)
        group, seen = bob.group("staff"), Queue[str]()

        def handle(message: Message) -> None:
            if message.value == scene.line:
                group.join_network(message.value, timeout=DEADLINE)
            seen.put(message.value)

        getattr(group, method)(*[">"] * (method == "subscribe"), handle)
        group.join_network(timeout=DEADLINE)
        founder = scene.open_private()
        for sender, value in (scene.outsider, scene.line), (founder, "private"):
            sender.send(bob.id, value, wait=False) if method == "on_direct" else sender.broadcast(value)
            assert seen.get(timeout=DEADLINE) == value
        assert [each.private for each in bob.groups] == [True]


@pytest.mark.parametrize("is_ephemeral", [False, True])
def test_asyncio_api_returns_after_a_cancellation_and_then_switches(
    scene: Scene, tmp_path: Path, is_ephemeral: bool
) -> None:
    async def main() -> None:
        async with AsyncNetwork(data_dir=tmp_path / "bob") as bob:
            await bob.join_network(*scene.ann.address, timeout=DEADLINE)
            group = await bob.group("staff", ephemeral=is_ephemeral)
            queues = asyncio.Queue[Message](), asyncio.Queue[Message]()
            group.on_message(queues[0].put)
            group.subscribe(">", queues[1].put)
            await group.join_network(timeout=DEADLINE)
            for seconds in 0.02, 2:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(group.join_network(scene.line), seconds)
                await asyncio.to_thread(wait_until, lambda: bob.groups[0].members == 2, "the public group")
            scene.outsider.broadcast("public")
            assert [(await each.get()).value for each in queues] == ["public"] * 2

            founder = await asyncio.to_thread(scene.open_private)
            await group.join_network(scene.line, timeout=DEADLINE)
            founder.broadcast("private")
            assert [(await each.get()).value for each in queues] == ["private"] * 2
            assert await bob.group("staff") is group and bob.groups[0].private

    asyncio.run(asyncio.wait_for(main(), 2 * DEADLINE))
    assert stored(tmp_path) == ["staff", "staff.public-1"][: 2 - is_ephemeral]


def test_peer_without_a_data_directory_switches_too(scene: Scene) -> None:
    with Network() as bob:
        bob.join_network(*scene.ann.address, timeout=DEADLINE)
        group = bob.group("staff")
        group.join_network(timeout=DEADLINE)
        copy = group.dictionary("pay")
        wait_until(lambda: "account" in copy, "the public write")
        with pytest.raises(JoinError, match="needs a data directory"):
            group.join_network(scene.line, timeout=DEADLINE)
        copy["still"] = "open"  # a useless invitation has not cost the data in memory
        group.join_network(scene.open_private().invite(name="guests", multi_use=True), timeout=DEADLINE)
        assert [(each.private, each.members) for each in bob.groups] == [(True, 2)]


def archived(database: Path) -> list[str]:
    if not database.exists():
        return []
    with closing(sqlite3.connect(database, timeout=DEADLINE)) as connection:
        if not connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'p2p_messages'").fetchall():
            return []
        return [row[0] for row in connection.execute("SELECT value FROM p2p_messages WHERE topic = 'news'")]


def test_archive_sets_its_default_database_aside(scene: Scene, peers: Peers) -> None:
    start(peers, f"archive --group staff --join 127.0.0.1:{scene.ann.port} --data-dir bob").wait_output("Archiving")
    database, join = peers.folder / "bob/archive-staff.sqlite", f"group join staff --invitation {scene.line}"
    scene.outsider.broadcast(1, "news")
    assert "Could not join" in p2p(peers, f"{join} --timeout 1 --data-dir bob", 1)
    scene.outsider.broadcast(2, "news")
    wait_until(lambda: archived(database) == ["1", "2"], "the public history")

    founder = scene.open_private()
    founder.broadcast(3, "news")
    assert "2 members" in p2p(peers, f"{join} --data-dir bob")
    founder.broadcast(4, "news")
    kept = peers.folder / "bob/groups/staff.public-1/archive-staff.sqlite"
    wait_until(lambda: kept.exists() and archived(database) == ["3", "4"], "the private history")
    assert archived(kept) == ["1", "2"]
    assert [each.value for each in islice(founder.all_messages(own=True, timeout=DEADLINE), 2)] == [3, 4]


def test_archive_with_public_history_in_a_chosen_database_names_the_remedy(scene: Scene, peers: Peers) -> None:
    options, join = f"--join 127.0.0.1:{scene.ann.port} --data-dir bob", f"group join staff --invitation {scene.line}"
    archive = start(peers, f"archive sqlite:///old.sqlite --group staff {options}")
    scene.outsider.broadcast(1, "news")
    wait_until(lambda: archived(peers.folder / "old.sqlite") == ["1"], "the public history")
    founder = scene.open_private()
    assert "another database and --group staff:private" in p2p(peers, f"{join} --data-dir bob", 1)
    p2p(peers, "leave --data-dir bob")
    assert archive.wait_end() == 0, archive.output

    start(peers, f"archive sqlite:///new.sqlite --group staff:private {options}").wait_output("waits for an invitation")
    assert "2 members" in p2p(peers, f"{join} --data-dir bob")
    founder.broadcast(2, "news")
    wait_until(lambda: archived(peers.folder / "new.sqlite") == ["2"], "the private history")
