"""Tests for the ban list, in memory and in a file."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged, texts
from twisted_p2p.core.actions import Banned, BannedBy
from twisted_p2p.errors import DataDirError
from twisted_p2p.net.ban_list import BanList
from twisted_p2p.store.bans import BansFile

A, B, C = (Banned(letter * 64, until, "FLOODING") for letter, until in (("a", 10.0), ("b", 20.0), ("c", 30.0)))


class BanListTests(SynchronousTestCase):
    """`BanList`, which starts with the content of its file."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.file = BansFile(self.folder / "bans")

    def test_list_without_a_file_keeps_the_longest_lasting_bans(self) -> None:
        bans = BanList(None, 2)
        for ban in (A, B, C):
            bans.add(ban, 0.0, 0.0)
        self.assertEqual(bans.expiry_times(), {B.subject: 20.0, C.subject: 30.0})
        self.assertEqual(bans.active_bans(25.0), [C])
        self.assertEqual(bans.read(), [B, C])
        self.assertTrue(bans.lift(B.subject))
        self.assertFalse(bans.lift(B.subject))
        self.assertEqual(bans.active_bans(0.0), [C])

    def test_bans_survive_a_restart_unless_lifted(self) -> None:
        bans = BanList(self.file, 9)
        for ban in (A, B):
            bans.add(ban, 0.0, 0.0)
        self.assertTrue(bans.lift(A.subject))
        self.assertEqual(BanList(self.file, 9).active_bans(0.0), [B])

    def test_full_file_keeps_the_longest_lasting_bans(self) -> None:
        bans = BanList(self.file, 2)
        for ban in (A, C, B):
            bans.add(ban, 0.0, 0.0)
        self.assertEqual({ban.subject for ban in self.file.read()}, {B.subject, C.subject})

    def test_ban_removed_from_the_file_ends_after_a_reload(self) -> None:
        bans = BanList(self.file, 9)
        for ban in (A, B):
            bans.add(ban, 0.0, 0.0)
        self.file.write([B])
        self.assertEqual(bans.active_bans(0.0), [A, B])
        bans.replace_all(bans.read())
        self.assertEqual(bans.active_bans(0.0), [B])

    def test_clock_step_shifts_only_the_bans_of_the_current_run(self) -> None:
        BanList(self.file, 9).add(A, 0.0, 0.0)
        bans = BanList(self.file, 9)
        bans.add(B, 0.0, 0.0)
        bans.on_clock_step(100.0)
        self.assertEqual(bans.expiry_times(), {A.subject: 10.0, B.subject: 120.0})
        self.assertEqual(BanList(self.file, 9).expiry_times(), bans.expiry_times())
        bans.on_clock_step(-110.0)
        self.assertEqual(bans.expiry_times(), {A.subject: 10.0, B.subject: 10.0})

    def test_ban_applies_in_memory_if_the_file_cannot_be_written(self) -> None:
        bans = BanList(BansFile(self.folder / "gone" / "bans"), 9)
        bans.add(A, 0.0, 0.0)
        self.assertEqual(bans.active_bans(0.0), [A])

    def test_ban_by_another_peer_is_logged_with_its_effect_its_end_and_its_escaped_reason(self) -> None:
        bans, events = BanList(None, 9), logged(self)
        bans.log_notice(BannedBy("ann", "spam\n", 86_400.0, closes_links=True), 0.0)
        bans.log_notice(BannedBy("bob", "", None, closes_links=False), 0.0)
        self.assertEqual(
            texts(events),
            [
                "Peer ann has banned this peer, and refuses its connections until 1970-01-02 00:00:00 UTC. "
                "Reason: 'spam\\n'.",
                "Peer bob has banned this peer, and ignores its broadcasts. It has given no reason.",
            ],
        )

    def test_corrupt_file_raises_an_error_that_names_the_line(self) -> None:
        self.file.path.write_text("nonsense\n", encoding="utf-8")
        error = self.assertRaises(DataDirError, BanList, self.file, 9)
        self.assertIn("Line 1 of", str(error))
