"""`p2p share` and `p2p fetch`, and the requests behind them."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from tests.cli.test_command import CommandCase, MemoryPeer
from tests.systems import posix_only
from tests.web.client import connect
from twisted_p2p.cli.client import NoPeer, Refused
from twisted_p2p.cli.screen import WrongUse
from twisted_p2p.run.exitcodes import DONE, NO
from twisted_p2p.system import machine
from twisted_p2p.web.api import make_root
from twisted_p2p.web.monitor.overview import Overview
from twisted_p2p.web.owner import Owner
from twisted_p2p.web.reports import PULSE


class CarryingTests(CommandCase):
    """Ann shares a film with bob."""

    def setUp(self) -> None:
        super().setUp()
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()
        self.film = self.folder / "a film.mkv"
        self.film.write_bytes(os.urandom(1_000_000))
        self.copies = self.folder / "copies"
        self.copies.mkdir()

    def as_bob(self) -> None:
        """From now on it is bob who types."""
        self.overview = Overview(self.bob, self.network.world.seconds)

    def test_share_and_fetch(self) -> None:
        """What `share` prints can be typed elsewhere, and gets the file."""
        self.assertEqual(self.run_p2p("share", str(self.film)), DONE)
        offered, command = self.printed().splitlines()
        self.assertTrue(offered.startswith("a film.mkv (1 MB) is offered. "), offered)
        file, name = command.removeprefix("p2p fetch ").split(" ", 1)
        self.assertEqual(name, machine.quoted("a film.mkv"))
        self.as_bob()
        self.assertEqual(self.run_p2p("fetch", file, str(self.copies / "copy")), DONE)
        self.assertEqual(self.printed(), f"{self.copies / 'copy'}\n")
        self.assertEqual((self.copies / "copy").read_bytes(), self.film.read_bytes())

    def test_any_order(self) -> None:
        """An option may stand between the file and the place, or behind both."""
        self.run_p2p("share", str(self.film))
        file = self.printed().split()[-3]
        self.as_bob()
        for number, words in enumerate(
            ([file, "--timeout", "9", "{}"], ["--json", file, "{}"], [file, "{}", "--json"])
        ):
            place = str(self.copies / f"{number}")
            self.assertEqual(self.run_p2p("fetch", *(word.format(place) for word in words)), DONE)
            self.assertTrue(Path(place).exists())
        self.patch(sys, "stderr", self.err)
        self.assertRaises(SystemExit, self.run_p2p, "fetch", file, "--json", "one", "two")

    def test_dash(self) -> None:
        """A name that begins with - can be typed as it is printed; where it is taken for an option, that is said."""
        odd = self.folder / "-x"
        odd.write_bytes(b"1")
        self.run_p2p("share", str(odd))
        offered, command = self.printed().splitlines()
        self.assertEqual((offered, command.split()[-1]), ("-x (1 byte) is offered. Others get it by:", "./-x"))
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)
        self.patch(sys, "stderr", self.err)
        self.assertRaises(SystemExit, self.run_p2p, "share", "-x")
        self.assertIn("-x is taken for an option: write ./-x", self.err.getvalue())
        self.assertRaises(WrongUse, self.run_p2p, "share", "")

    def test_deeply_nested_json_is_a_usage_error(self) -> None:
        """`p2p fetch` prints an error instead of a traceback, at any depth."""
        for depth in (1, 950, 100_000):
            nested = '{"file":' + "[" * depth + "]" * depth + "}"
            self.assertRaisesRegex(WrongUse, "nested", self.run_p2p, "fetch", nested, str(self.copies / "copy"))

    def test_several(self) -> None:
        """`p2p share photos/*` offers all files; what is no file is named, and does not keep back the others."""
        (self.folder / "b").write_bytes(b"b")
        words = [str(path) for path in sorted(self.folder.iterdir())]
        self.assertEqual([Path(word).name for word in words], ["a film.mkv", "b", "copies"])
        self.assertEqual(self.run_p2p("share", *words), NO)
        self.assertEqual([line.split(" (")[0] for line in self.printed().splitlines()[::2]], ["a film.mkv", "b"])
        self.assertIn(f"{self.copies} can't be shared: it is no file.", self.err.getvalue())
        self.assertEqual(self.run_p2p("share", *words[:2], "--json"), DONE)
        self.assertEqual([json.loads(line)["name"] for line in self.printed().splitlines()], ["a film.mkv", "b"])

    def test_wait_all(self) -> None:
        """With --wait-all one reads who has all of it, and the command ends once everybody has."""
        carl = self.network.node(about={"nick": "carl"})
        self.network.settle()
        said = self.network.result(self.ann.share(self.film))
        peer = MemoryPeer(self.network, self.overview)
        self.bob.fetch(said, self.copies / "bob")
        self.assertRaises(KeyboardInterrupt, self.run_p2p, "share", str(self.film), "--wait-all", peer=peer)
        self.assertEqual(self.printed().splitlines()[2:], ["bob has a film.mkv."])
        peer.ends = 1
        with self.assertRaisesRegex(NoPeer, "has ended, and not all others have a film.mkv"):
            self.run_p2p("share", str(self.film), "--wait-all", peer=peer)
        self.printed()
        carl.fetch(said, self.copies / "carl")
        peer.ends = 1
        self.assertEqual(self.run_p2p("share", str(self.film), "--wait-all", peer=peer), DONE)
        self.assertEqual(self.printed().splitlines()[2:], ["bob and carl have a film.mkv."])
        peer.ends = 1
        self.run_p2p("share", str(self.film), "--wait-all", "--json", peer=peer)
        last = json.loads(self.printed().splitlines()[-1])
        self.assertEqual((last["file"], last["has"], last["of"], last["waiting"]), (said["file"], 2, 2, 0))

    def test_nobody_to_wait_for(self) -> None:
        """Who waits is told if nobody is there, or if somebody has gone without the file."""
        peer = MemoryPeer(self.network, self.overview)
        self.network.result(self.bob.stopService())
        self.network.advance(1)
        peer.ends = 1
        self.assertEqual(self.run_p2p("share", str(self.film), "--wait-all", peer=peer), NO)
        self.assertIn("Nobody else is in the network.", self.err.getvalue())
        self.assertRaises(WrongUse, self.run_p2p, "share", "--wait-all")

    def test_told(self) -> None:
        """With a topic everybody hears of it, and can fetch what was said; a program follows the events."""
        heard: list[object] = []
        self.bob.on_message(lambda message: heard.append(message.message), topic="films")
        self.assertEqual(self.run_p2p("share", str(self.film), "--topic", "films", "--json"), DONE)
        self.assertEqual([json.loads(self.printed())], heard)
        self.as_bob()
        self.assertEqual(self.run_p2p("fetch", json.dumps(heard[0]), f"{self.copies}/", "--json"), DONE)
        *told, last = map(json.loads, self.printed().splitlines())
        self.assertEqual(told[-1], {"done": 1_000_000, "size": 1_000_000, "peers": 1})
        self.assertEqual(last, {"path": str(self.copies / "a film.mkv")})

    def test_topic(self) -> None:
        """One command shares a folder's files about a topic, and one fetches them all; later only what is new."""
        (self.folder / "b").write_bytes(b"b")
        self.run_p2p("share", "--topic", "films", str(self.film), str(self.folder / "b"))
        self.run_p2p("share", "--topic", "else", str(Path(__file__)))
        self.ann.broadcast({"file": "film"}, topic="films")
        self.network.advance(1.0)
        self.printed()
        self.as_bob()
        new = self.copies / "new"
        self.assertEqual(self.run_p2p("fetch", "--topic", "films", str(new)), DONE)
        self.assertEqual(self.printed().splitlines(), [str(new / "a film.mkv"), str(new / "b")])
        self.assertEqual((new / "a film.mkv").read_bytes(), self.film.read_bytes())
        self.network.result(self.ann.share(b"c", "c").addCallback(self.ann.broadcast, topic="films"))
        self.network.advance(1.0)
        self.assertEqual(self.run_p2p("fetch", "--topic", "films", f"{new}/"), DONE)
        self.assertEqual(self.printed().splitlines(), [str(new / "c")])
        (self.copies / "b").write_text("mine")
        self.assertEqual(self.run_p2p("fetch", "--topic", "films", str(self.copies)), NO)
        self.assertEqual(self.printed().splitlines(), [str(self.copies / "a film.mkv"), str(self.copies / "c")])
        self.assertIn("b is there already", self.err.getvalue())
        self.assertRaisesRegex(Refused, "heard of no file about photos", self.run_p2p, "fetch", "--topic", "photos")
        self.assertRaises(WrongUse, self.run_p2p, "fetch", "--topic", "films", "film", str(new))
        self.assertRaises(WrongUse, self.run_p2p, "fetch")

    def test_first_digits(self) -> None:
        """Of a file that somebody has told of, the first digits are enough, and it gets its name; as git has it."""
        (self.folder / "b").write_bytes(b"b")
        ids = []
        for path in (self.film, self.folder / "b"):
            self.run_p2p("share", str(path), "--topic", "films", "--json")
            ids.append(json.loads(self.printed())["file"])
        self.ann.broadcast_all([{"file": ids[0][:9]}, {"file": 5}, ids[0], {"x": ids[0]}])
        self.network.advance(1.0)
        self.as_bob()
        for word in (ids[0][:8], ids[0][:8].upper(), f"{ids[0]}\r", "a film.mkv"):
            self.assertEqual(self.run_p2p("fetch", word, str(self.copies)), DONE)
            self.assertEqual(self.printed(), f"{self.copies / 'a film.mkv'}\n")
            (self.copies / "a film.mkv").unlink()
        self.assertRaisesRegex(Refused, "heard of no file .* all 64 digits", self.run_p2p, "fetch", "0" * 9)
        self.ann.broadcast({"file": ids[0][:8] + "0" * 56})
        self.network.advance(1.0)
        self.assertRaisesRegex(Refused, "2 files are meant", self.run_p2p, "fetch", ids[0][:8])

    def test_accents(self) -> None:
        """A name is found as it is typed, also where a Mac has written it, and can be unshared by it."""
        typed, of_a_mac = "caf\u00e9.txt", "cafe\u0301.txt"
        (self.folder / of_a_mac).write_text("two espressos")
        self.run_p2p("share", str(self.folder / of_a_mac), "--topic", "menus")
        self.network.advance(1.0)
        ann = self.overview
        self.as_bob()
        self.assertEqual(self.run_p2p("fetch", typed, f"{self.copies}/"), DONE)
        self.assertEqual([path.name for path in self.copies.iterdir()], [typed])
        self.overview = ann
        self.assertEqual(self.run_p2p("unshare", str(self.folder / typed)), DONE)

    def test_shared(self) -> None:
        """One sees what one shares, and ends it by its path, its name, or the first digits of its id."""
        self.assertEqual(self.run_p2p("share"), DONE)
        self.assertIn("This peer shares nothing.", self.err.getvalue())
        for word in (str(self.film), "a film.mkv", ""):
            self.run_p2p("share", str(self.film))
            self.printed()
            self.run_p2p("share")
            file, size, path = self.printed().split("  ")
            self.assertEqual((len(file), size, path), (64, "1 MB", f"{self.film}\n"))
            self.assertEqual(self.run_p2p("unshare", word or file[:8]), DONE)
            self.run_p2p("share", "--json")
            self.assertEqual(self.printed(), "")
        self.assertRaisesRegex(Refused, "is not shared", self.run_p2p, "unshare", "a film.mkv")
        self.assertRaises(WrongUse, self.run_p2p, "share", "--topic", "films")

    def test_absent(self) -> None:
        """A file on a disk that is not plugged in is listed as such, and can be unshared."""
        self.run_p2p("share", str(self.film))
        self.film.unlink()
        self.printed()
        self.run_p2p("share")
        self.assertTrue(self.printed().endswith(f"  1 MB  {self.film}  (absent)\n"))
        self.assertEqual(self.run_p2p("unshare", self.film.name), DONE)
        self.run_p2p("share", "--json")
        self.assertEqual(self.printed(), "")

    def test_meant(self) -> None:
        """Where two files have a name, the path or the id says which."""
        (self.copies / self.film.name).write_bytes(b"else")
        for path in (self.film, self.copies / self.film.name):
            self.run_p2p("share", str(path))
        self.assertRaisesRegex(Refused, "2 files are meant", self.run_p2p, "unshare", self.film.name)
        self.assertEqual(self.run_p2p("unshare", str(self.film)), DONE)
        self.printed()
        self.run_p2p("share")
        self.assertTrue(self.printed().endswith(f"  4 bytes  {self.copies / self.film.name}\n"))

    @posix_only("names are text on Windows")
    def test_no_text(self) -> None:
        """Of a name in the encoding of another time a program can share a file; the command says what to do."""
        odd = self.folder / "caf\udce9"
        odd.write_bytes(b"odd")
        self.assertRaisesRegex(WrongUse, "UTF-8", self.run_p2p, "share", str(odd))
        self.assertRaisesRegex(WrongUse, "UTF-8", self.run_p2p, "fetch", "0" * 64, str(odd))
        self.network.result(self.ann.share(odd))
        self.run_p2p("share")
        self.assertTrue(self.printed().endswith("/caf?\n"))
        self.assertEqual(self.run_p2p("unshare", str(odd)), DONE)

    def test_refused(self) -> None:
        """What can't be done is said in a sentence, and nothing is overwritten."""
        for words, why in (
            (("share", "/nowhere"), "nowhere can't be shared: "),
            (("fetch", "film.mkv"), "heard of no file film.mkv: give its id"),
            (("fetch", "0" * 64, str(self.film)), "is there already, and stays as it is: choose another name, or say"),
            (("fetch", "0" * 64, str(self.film)), "--overwrite"),
        ):
            self.assertIn(why, str(self.assertRaises(Refused, self.run_p2p, *words)))
        self.assertRaises(WrongUse, self.run_p2p, "fetch", "{")

    def test_given_up(self) -> None:
        """Who waits gets signs of life, and nothing goes on for one who has gone."""
        connection = connect(make_root(self.overview, Owner(self.overview, lambda: None, lambda: None)))
        connection.send("POST", "/api/fetches", {"file": "0" * 64, "path": str(self.copies), "timeout": 600})
        self.assertIn(b"text/event-stream", connection.transport.value())
        connection.transport.clear()
        self.network.advance(PULSE + 1)
        self.assertIn(b":\n", connection.transport.value())
        self.assertEqual(len(self.ann._Node__parts.files._running), 1)
        connection.lose()
        self.assertEqual(len(self.ann._Node__parts.files._running), 0)

    def test_page_may_not(self) -> None:
        """Only the owner's socket has it: a page of the network leads to no file of the disk."""
        connection = connect(make_root(self.overview))
        connection.send("POST", "/api/files", {"path": str(self.film)})
        self.assertEqual(connection.answer.status, 404)
