"""Files between nodes, as a Twisted program has them: in a network in memory, whose nodes ask each other for pieces."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import CancelledError
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from tests.store.test_offers import hashed
from twisted_p2p import FileAbsent, FileError, NoAnswer, NotRunning, Progress
from twisted_p2p.core.files.manifest import PIECE
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.files.files import MEMORY_MAX
from twisted_p2p.nodes.files.serving import FILE
from twisted_p2p.nodes.node import Node
from twisted_p2p.store.offers import State
from twisted_p2p.store.parts import PartFile
from twisted_p2p.store.sharedfilesdb import KeptOffers
from twisted_p2p.testing import MemoryNetwork


class Case(SynchronousTestCase):
    """Four nodes, and a film of six pieces."""

    def setUp(self) -> None:
        self.network = MemoryNetwork(2)
        self.alice, *self.others = [self.network.node() for _ in range(4)]
        self.network.settle()
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.data = os.urandom(5 * PIECE + 1_000)
        self.film = Path(self.mktemp())
        self.film.write_bytes(self.data)

    def share(self, name: str | None = "film.mkv") -> dict[str, Any]:
        said: dict[str, Any] = self.network.result(self.alice.share(self.film, name))
        return said


class FetchTests(Case):
    """What comes of `share` and `fetch`."""

    def test_film(self) -> None:
        """A few words about it are broadcast; whoever hears them has the film, under its name, in the chosen folder."""
        heard: list[Any] = []
        self.others[0].on_message(lambda message: heard.append(message.message), topic="films")
        said = self.share()
        self.assertEqual(said, {"file": said["file"], "size": len(self.data), "name": "film.mkv"})
        self.alice.broadcast(said, topic="films")
        self.network.settle()
        told: list[Progress] = []
        place = self.network.result(self.others[0].fetch(heard[0], self.folder, progress=told.append))
        self.assertEqual(place, str(self.folder.absolute() / "film.mkv"))
        self.assertEqual(Path(place).read_bytes(), self.data)
        self.assertEqual(os.listdir(self.folder), ["film.mkv"])
        self.assertEqual((told[0].done, told[-1]), (0, Progress(len(self.data), len(self.data), 1)))
        self.assertEqual(str(told[-1]), "1.3 of 1.3 MB from 1 peer")

    def test_passed_on(self) -> None:
        """Who has fetched it offers it, too: the first one may go."""
        said = self.share()
        self.network.result(self.others[0].fetch(said, self.folder))
        self.network.kill(self.alice)
        self.assertEqual(self.network.result(self.others[1].fetch(said["file"])), self.data)

    def test_many(self) -> None:
        """A hundred small files take no longer than they are long: who had the last one is asked first."""
        began = self.network.world.now
        for number in range(100):
            said = self.network.result(self.alice.share(b"%d" % number))
            self.assertEqual(self.network.result(self.others[0].fetch(said)), b"%d" % number)
        self.assertLess(self.network.world.now - began, 10)
        self.network.kill(self.alice)
        said = self.network.result(self.others[1].share(b"else"))
        self.assertEqual(self.network.result(self.others[0].fetch(said)), b"else")

    def test_many_at_once(self) -> None:
        """A hundred small files of three peers come together, and the application's own questions do not wait."""
        node, began = self.others[0], self.network.world.now
        holders = [self.alice, *self.others[1:]]
        album = [self.network.result(holders[number % 3].share(b"%d" % number)) for number in range(100)]
        fetching = [node.fetch(said) for said in album]
        asked = node.ask_all("how are you?", topic="mood", timeout=2)
        self.network.advance(2.5)
        self.successResultOf(asked)
        self.assertEqual([self.network.result(each) for each in fetching], [b"%d" % number for number in range(100)])
        self.assertLess(self.network.world.now - began, 10)

    def test_many_of_an_old_peer(self) -> None:
        """A peer that answers only for one file of a question is asked for the others by itself."""
        answer = self.alice.directs._own[FILE]

        def old(direct: Direct) -> Any:
            return answer(msgspec.structs.replace(direct, message={**direct.message, "more": None}))

        self.alice.directs._own[FILE] = old  # type: ignore[index]  # it is a dict
        album = [self.network.result(self.alice.share(b"%d" % number)) for number in range(100)]
        began = self.network.world.now
        for each in [self.others[0].fetch(said) for said in album]:
            self.network.result(each)
        self.assertLess(self.network.world.now - began, 10)

    def test_bytes(self) -> None:
        """Bytes can be shared without a file, and nothing at all as well."""
        for data in (b"", b"x", bytes(PIECE + 1)):
            said = self.network.result(self.alice.share(data))
            self.assertEqual({*said}, {"file", "size"})
            self.assertEqual(self.network.result(self.others[0].fetch(said)), data)
            self.assertEqual(self.network.result(self.alice.fetch(said)), data)
        with self.assertRaisesRegex(FileError, "64 MiB"):
            self.network.result(self.alice.share(bytes(MEMORY_MAX)))

    def test_nobody(self) -> None:
        """What nobody has is given up after the time-out, which counts from the last byte."""
        began = self.network.world.now
        with self.assertRaisesRegex(FileAbsent, "for 20 s, and all live peers deny having it"):
            self.network.result(self.others[0].fetch("0" * 64, timeout=20))
        self.assertEqual(round(self.network.world.now - began), 20)

    def test_parts_of_it(self) -> None:
        """Where all that are left have the same parts of it, each gives up, though they go on asking each other."""
        said = self.share()
        fetching = [other.fetch(said, timeout=10) for other in self.others]
        self.network.advance(0.02)
        self.alice.unshare(said)
        self.network.kill(self.alice)
        self.network.advance(40)
        for each in fetching:
            self.failureResultOf(each, NoAnswer)

    def test_later(self) -> None:
        """Who has it may come later."""
        said = self.share()
        self.assertTrue(self.alice.unshare(said))
        self.assertFalse(self.alice.unshare(said))
        fetching = self.others[0].fetch(said)
        self.network.advance(10)
        self.assertNoResult(fetching)
        self.share()
        self.assertEqual(self.network.result(fetching), self.data)

    def has_begun(self, part: Path) -> bool:
        """Whether more than one piece of the film has come."""
        data = part.read_bytes()[: len(self.data)] if part.exists() else b""
        return sum(bool(data[begin : begin + PIECE].strip(b"\0")) for begin in range(0, len(data), PIECE)) > 1

    def test_resumed(self) -> None:
        """After a break it goes on from what is there."""
        said = self.share()
        fetching = self.others[0].fetch(said, self.folder)
        part = self.folder / "film.mkv.part"
        self.network.world.run_until(lambda: self.has_begun(part), 10)
        fetching.cancel()
        self.failureResultOf(fetching, CancelledError)
        self.network.advance(1)
        told: list[Progress] = []
        place = self.network.result(self.others[1].fetch(said, self.folder, progress=told.append))
        self.assertGreater(told[0].done, 0)
        self.assertEqual(Path(place).read_bytes(), self.data)

    def test_cut_off(self) -> None:
        """If its only holder goes away in the middle of it, the error says that the rest can be fetched later."""
        said = self.share()
        for place, words in ((self.folder, "The next fetch resumes from the stored pieces.$"), (None, "is running.$")):
            fetching = self.others[0].fetch(said, place, timeout=20)
            self.assertTrue(self.network.world.run_until(lambda: self.has_some(said), 10))
            self.network.partition([self.alice], self.others)
            with self.assertRaisesRegex(NoAnswer, words):
                self.network.result(fetching)
            self.network.heal()
            self.network.settle()

    def has_some(self, said: dict[str, Any]) -> bool:
        """Whether the first friend has a part of a file."""
        offer = self.others[0].serving.offers.get(said["file"])
        return offer is not None and bool(offer.held)

    def test_disk_full(self) -> None:
        """A disk that is full ends it with the reason; once there is room it goes on from what has come."""
        said, write, room = self.share(), PartFile.write, [3]

        def write_some(part: PartFile, number: int, data: bytes) -> None:
            if not room[0]:
                raise FileError("The disk is full.")
            room[0] -= 1
            write(part, number, data)

        self.patch(PartFile, "write", write_some)
        self.assertRaisesRegex(FileError, "full", self.network.result, self.others[0].fetch(said, self.folder))
        self.assertEqual(os.listdir(self.folder), ["film.mkv.part"])
        room[0] = 3
        place = self.network.result(self.others[0].fetch(said, self.folder))
        self.assertEqual((Path(place).read_bytes(), room), (self.data, [0]))

    def test_two_places(self) -> None:
        """A file may be fetched to two places at once. Where one is given up the other one goes on, and is offered."""
        said = self.share()
        self.alice.unshare(said)
        node = self.others[0]
        given_up, fetching = (node.fetch(said, self.folder / name) for name in "ab")
        self.share()
        part = self.folder / "b.part"
        self.network.world.run_until(lambda: self.has_begun(part), 10)
        given_up.cancel()
        self.failureResultOf(given_up, CancelledError)
        self.assertEqual(self.network.result(fetching), str(self.folder.absolute() / "b"))
        self.assertEqual([each["name"] for each in node.shared], ["b"])

    def test_back_again(self) -> None:
        """Where the only holder goes in the middle, and comes back, it goes on within seconds."""
        said = self.share()
        self.alice.unshare(said)
        fetching = self.others[0].fetch(said, self.folder, timeout=None)
        self.network.advance(200)
        self.share()
        part = self.folder / "film.mkv.part"
        self.network.world.run_until(lambda: self.has_begun(part), 40)
        self.alice.unshare(said)
        self.network.advance(1)
        self.assertNoResult(fetching)
        self.share()
        self.network.advance(10)
        self.successResultOf(fetching)

    def test_busy(self) -> None:
        """Who gives to as many as it can gives nothing to others, who come again."""
        said, busy = self.share(), [True]
        self.alice._Node__parts.files.serving.pause_while(lambda: bool(busy))
        fetching = self.others[0].fetch(said)
        self.network.advance(10)
        self.assertNoResult(fetching)
        busy.clear()
        self.assertEqual(self.network.result(fetching), self.data)

    def test_changed(self) -> None:
        """A file that has changed since it was shared is offered no more."""
        said = self.share()
        os.utime(self.film, ns=(0, 1))
        self.assertRaises(NoAnswer, self.network.result, self.others[0].fetch(said, timeout=5))
        self.assertFalse(self.alice.unshare(said))

    def test_same_again(self) -> None:
        """A copy with the same size and time in its place, as a backup puts it back, is the same file."""
        said = self.share()
        copy = Path(shutil.copy2(self.film, self.folder / "copy"))
        copy.replace(self.film)
        self.assertEqual(self.network.result(self.others[0].fetch(said)), self.data)

    def test_plugged_in_again(self) -> None:
        """A file that is absent, as with its disk, is offered again once it is back, and can be withdrawn meanwhile."""
        said = self.share()
        away = self.film.with_suffix(".away")
        self.film.rename(away)
        self.assertRaises(NoAnswer, self.network.result, self.others[0].fetch(said, timeout=5))
        self.assertEqual(self.alice.shared, [])
        away.rename(self.film)
        self.assertEqual(self.network.result(self.others[0].fetch(said)), self.data)
        self.film.rename(away)
        self.assertEqual(self.alice.shared, [])
        self.assertTrue(self.alice.unshare(said))
        away.rename(self.film)
        self.assertEqual(self.alice.shared, [])

    def test_listing_an_absent_file_does_not_delay_the_next_fetch(self) -> None:
        """A file that was listed while its disk was unplugged is served at once when the disk is back."""
        said = self.share()
        away = self.film.with_suffix(".away")
        self.film.rename(away)
        self.assertEqual(self.alice.shared, [])
        away.rename(self.film)
        self.assertEqual(self.network.result(self.others[0].fetch(said, timeout=1)), self.data)

    def test_own_copy_is_gone(self) -> None:
        """Who has removed what it had fetched fetches it again from others."""
        said = self.share()
        for _ in range(2):
            place = self.network.result(self.others[0].fetch(said, self.folder))
            self.assertEqual(Path(place).read_bytes(), self.data)
            Path(place).unlink()

    def test_copy(self) -> None:
        """Where a file is shared that has a copy, the other one takes its place when it changes, or is gone."""
        said = self.share()
        copies = [self.folder / name for name in "abc"]
        for copy in copies:
            copy.write_bytes(self.data)
            self.network.result(self.alice.share(copy))
        copies[2].unlink()
        copies[1].write_bytes(b"else")
        self.assertEqual([each["name"] for each in self.alice.shared], ["a"])
        copies[0].unlink()
        self.assertEqual(self.network.result(self.others[0].fetch(said)), self.data)
        self.assertNotEqual(self.network.result(self.alice.share(copies[1]))["file"], said["file"])
        self.assertTrue(self.alice.unshare(said))
        self.assertEqual([each["name"] for each in self.alice.shared], ["b"])

    def test_in_the_way(self) -> None:
        """A file that is there stays, unless it is to be replaced."""
        said = self.share()
        mine = self.folder / "film.mkv"
        mine.write_bytes(b"mine")
        for path in (self.folder, mine):
            self.assertRaises(FileError, self.network.result, self.others[0].fetch(said, path))
        self.assertEqual(mine.read_bytes(), b"mine")
        self.network.result(self.others[0].fetch(said, mine, overwrite=True))
        self.assertEqual(mine.read_bytes(), self.data)

    def test_no_folder(self) -> None:
        """A place that there is not is told at once, and not only when somebody has the file. A folder may be new."""
        place = self.network.result(self.others[0].fetch(self.share(), f"{self.folder}/films/"))
        self.assertEqual(place, str(self.folder.absolute() / "films" / "film.mkv"))
        for path in (self.folder / "none" / "x", f"{self.folder}/none/none/", f"{self.film}/"):
            self.assertRaisesRegex(
                FileError, "no folder", self.failureResultOf(self.alice.fetch("0" * 64, path)).raiseException
            )

    def test_names(self) -> None:
        """A name that others give leads nowhere else."""
        for name, safe in (("../../film.mkv", "film.mkv"), ("/etc/x", "x"), ("C:\\nul", "_nul"), (5, "")):
            said = self.share() | {"name": name}
            place = self.network.result(self.others[0].fetch(said, self.folder))
            self.assertEqual(place, str(self.folder.absolute() / (safe or said["file"][:16])))

    def test_arguments(self) -> None:
        """What is no file's id, or no size, is said at once; so is a stop."""
        fetch = self.others[0].fetch
        self.assertRaises(TypeError, fetch, 5)
        self.assertRaises(ValueError, fetch, "film.mkv")
        self.assertRaises(ValueError, fetch, {"file": "0" * 64, "size": -1})
        self.assertRaises(TypeError, fetch, "0" * 64, progress=5)
        waiting = fetch("0" * 64)
        self.others[0].stopService()
        self.failureResultOf(waiting, NotRunning)
        self.assertRaises(NotRunning, fetch, "0" * 64)


class RestartTests(Case):
    """A node that is killed, and starts again with what it has kept."""

    def start(self) -> Node:
        """Its next life."""
        node = self.network.node(start=False, join=[self.others[0]])
        node.shell.offers = self.kept = KeptOffers(self.folder / "files.sqlite")  # type: ignore[attr-defined]  # as of a PeerService
        node.startService()
        self.addCleanup(lambda kept: kept.close(), self.kept)
        self.network.settle()
        return node

    def restart(self, node: Node) -> Node:
        self.network.kill(node)
        self.kept.close()
        return self.start()

    def test_offered_again(self) -> None:
        """What was shared or fetched is offered again, and needs not be read for it; what was unshared is not."""
        node, theirs = self.start(), self.share()
        fetched = self.network.result(node.fetch(theirs, self.folder))
        own = [self.network.result(node.share(path)) for path in (__file__, os.__file__)]
        self.network.result(node.share(b"bytes"))
        self.assertEqual(len(node.shared), 4)
        node.unshare(own[1])
        self.network.kill(self.alice)
        node = self.restart(node)
        self.assertEqual(node.shared, [theirs | {"path": fetched}, own[0] | {"path": __file__}])
        self.assertEqual(self.network.result(self.others[0].fetch(theirs)), self.data)

    def test_changed(self) -> None:
        """A file that has changed meanwhile is offered no more, which is logged once; nor is one that is absent."""
        node = self.start()
        for number in range(3):
            path = self.folder / f"{number}"
            path.write_text(f"{number}")
            self.network.result(node.share(path))
        with capturedLogs() as logged:
            (self.folder / "0").unlink()
            os.utime(self.folder / "1", ns=(0, 1_000))
            node = self.restart(self.restart(node))
        self.assertEqual([each["name"] for each in node.shared], ["2"])
        told = [event["named"] for event in logged if "named" in event]
        self.assertEqual(told, [str(self.folder.absolute() / f"{number}") for number in (1, 0, 0)])

    def test_disk_comes_later(self) -> None:
        """A file on a disk that is mounted after the start is offered as soon as it is there."""
        node = self.start()
        said = self.network.result(node.share(self.film))
        away = self.film.with_suffix(".away")
        self.film.rename(away)
        node = self.restart(node)
        self.assertEqual(node.shared, [])
        fetching = self.others[0].fetch(said)
        self.network.advance(20)
        self.assertNoResult(fetching)
        away.rename(self.film)
        self.assertEqual(self.network.result(fetching), self.data)
        self.assertEqual([each["file"] for each in node.shared], [said["file"]])

    def test_not_read_again(self) -> None:
        """A program that shares a film at each start need not wait for it; where it was written to it is read."""
        node = self.start()
        said = self.network.result(node.share(self.film))
        self.assertNoResult(node.share(self.film))
        # As if the film were older than the test.
        shared = hashed(self.film)
        node._Node__parts.files.serving.offer(attrs.evolve(shared, state=State.of(str(self.film))))
        node = self.restart(node)
        self.assertEqual(self.successResultOf(node.share(self.film)), said)
        self.assertEqual(self.successResultOf(node.share(self.film, "x")), said | {"name": "x"})
        state = self.film.stat()
        self.film.write_bytes(self.data[::-1])
        os.utime(self.film, ns=(state.st_atime_ns, state.st_mtime_ns))
        self.assertNotEqual(self.network.result(node.share(self.film)), said)

    def test_copy_is_read(self) -> None:
        """What is known of a file says nothing of one that was a copy of it."""
        node = self.start()
        copy = self.folder / "copy"
        copy.write_bytes(self.data)
        self.network.result(node.share(copy))
        said = self.network.result(node.share(self.film))
        node._Node__parts.files.serving.offer(attrs.evolve(hashed(self.film), state=State.of(str(self.film))))
        copy.write_bytes(b"else")
        self.assertNotEqual(self.network.result(node.share(copy))["file"], said["file"])
