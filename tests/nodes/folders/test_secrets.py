"""A folder publishes well-known secrets only if the user has included them, or an earlier release did so."""

import re
from typing import Any

import msgspec

from tests.logs import logged, texts
from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import read_files, write_tree
from twisted_p2p import FileError
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.store.folders.scanning import FolderScan
from twisted_p2p.web.folder_routes import check_folders
from twisted_p2p.web.monitor.overview import NodeOverview

SECRETS = {".env": b"1", "sub/.env.local": b"2", ".git/config": b"3", "sub/.ssh/id": b"4", "founder.key": b"5"}
INVITATION = Invitation([("10.0.0.1", 5050)], key=bytes(32)).line()


class SecretTests(FolderCase):
    def refusal(self, **options: Any) -> str:
        return str(self.assertRaises(FileError, self.share, **options))

    def choices(self) -> list[list[str]]:
        """Return the patterns that the refusal offers: to keep the secrets private, and to publish them."""
        options = re.findall(r"add --exclude (.*?)\. [A-Z]", self.refusal())
        return [[pattern.strip("'\"") for pattern in each.split(" --exclude ")] for each in options]

    def published(self, **options: Any) -> set[str]:
        return {*self.share(dry_run=True, **options)["paths"]}

    def share_as_earlier_release(self, *secrets: str) -> None:
        self.share(exclude=[f"!{each}" for each in secrets])
        (held,) = internals_of(self.ann).folders._offers.current.values()
        object.__setattr__(held, "source", msgspec.structs.replace(held.source, exclude=[], secrets=None))

    def test_folder_with_secrets_is_refused_and_both_printed_choices_work(self) -> None:
        write_tree(self.source, SECRETS)
        private, public = self.choices()
        self.fetch(self.share(exclude=private))
        self.assertEqual(read_files(self.target).keys() & SECRETS, set())
        self.fetch(self.share(exclude=public))
        self.assert_equal_trees()

    def test_templates_virtual_environments_and_worktree_files_are_no_secrets(self) -> None:
        write_tree(self.source, {".env.example": b"", ".env/bin/python": b"", ".git": b"", ".gitignore": b""})
        self.fetch(self.share())
        self.assert_equal_trees()

    def test_dry_run_lists_no_secret_and_gives_the_choices(self) -> None:
        write_tree(self.source, {".env": b"1"})
        self.assertNotIn(".env", self.published())
        self.assertRegex(self.share(dry_run=True)["warnings"][0], "--exclude .?!.env")

    def test_key_file_in_use_is_a_secret_under_any_name(self) -> None:
        write_tree(self.source, {"sub/our [key]": b"1"})
        internals_of(self.ann).secret_files.add(str(self.source / "sub/our [key]"))
        private, public = self.choices()
        self.assertEqual(self.published(exclude=public) - self.published(exclude=private), {"sub/our [key]"})
        self.share(exclude=private)

    def test_watcher_skips_a_new_secret_logs_it_once_and_publishes_the_rest(self) -> None:
        self.share(watch=True)
        events = logged(self)
        for name in "new", "newer":
            write_tree(self.source, {".env": b"1", name: b"2"})
            self.network.advance(10)
        self.fetch()
        self.assertEqual(read_files(self.target).keys() & {".env", "newer"}, {"newer"})
        self.assertEqual(sum(".env may hold secrets" in line for line in texts(events)), 1)

    def test_secret_of_an_earlier_release_continues_even_if_a_scan_has_missed_it(self) -> None:
        write_tree(self.source, {".env": b"1"})
        self.share_as_earlier_release(".env")
        (self.source / ".env").unlink()
        self.share()
        self.network.kill(self.ann)
        self.ann = self.network.restart(self.ann)
        write_tree(self.source, {".env": b"2"})
        self.assertIn(".env", self.published())
        write_tree(self.source, {"sub/.env": b"3"})
        self.assertIn(": sub/.env may hold", self.refusal())

    def test_key_file_of_an_earlier_release_continues(self) -> None:
        self.share_as_earlier_release()
        internals_of(self.ann).secret_files.add(str(self.source / "a.txt"))
        self.share()
        self.assertIn("a.txt", self.published())

    def test_secret_of_an_earlier_release_is_new_again_once_it_was_excluded(self) -> None:
        write_tree(self.source, {"sub/.env": b"1"})
        self.share_as_earlier_release(".env")
        self.share(exclude=["sub"])
        self.assertIn("sub/.env may hold", self.refusal(exclude=[]))

    def test_included_secret_is_new_again_without_its_pattern(self) -> None:
        write_tree(self.source, {".env": b"1"})
        self.share(exclude=["!.env"])
        self.assertIn(".env may hold", self.refusal(exclude=[]))

    def test_invitations_are_secrets_by_their_content(self) -> None:
        secrets = {"a.invitation": INVITATION.encode("utf-16"), "invite.txt": INVITATION.encode()}
        secrets["peer.toml"] = f'# p2p:about\njoin = "{INVITATION}"'.encode()
        keyless = Invitation([("10.0.0.1", 5050)]).line().encode()
        harmless = {"party.invitation": b"Come!", "open.toml": keyless, "pyproject.toml": b"", "invitation/a": b""}
        write_tree(self.source, secrets | harmless)
        self.assertEqual(self.published() & {*secrets, *harmless}, {*harmless})
        self.fetch(self.share(exclude=self.choices()[1]))
        self.assert_equal_trees()

    def test_backups_and_folders_of_invitations_are_searched_too(self) -> None:
        secrets = "peer.toml.bak", "peer.toml~", "invite.v2.txt", "invitations/bob", "invitations/bob.txt"
        write_tree(self.source, dict.fromkeys((*secrets, "invitations/card.png"), INVITATION.encode()))
        self.assertEqual(self.published() & {*secrets, "invitations/card.png"}, {"invitations/card.png"})

    def test_single_file_is_searched_for_an_invitation_whatever_its_name(self) -> None:
        write_tree(self.root, {"bob.txt": INVITATION.encode()})
        self.source = self.root / "bob.txt"
        self.assertIn("!bob.txt", self.refusal())

    def test_folder_that_is_itself_a_secret_needs_its_pattern(self) -> None:
        self.source = self.source.rename(self.root / ".ssh")
        self.assertRegex(self.refusal(), "--exclude .?!.ssh")
        self.assertIn(".ssh may hold secrets", self.share(dry_run=True)["warnings"][0])
        self.assertNotIn("warnings", self.share(exclude=["!.ssh"]))

    def test_secret_root_that_an_earlier_release_has_published_continues(self) -> None:
        self.source = self.source.rename(self.root / ".ssh")
        unchecked = self.patch(FolderScan, "_check_root", lambda scan: None)
        self.share()
        unchecked.restore()
        write_tree(self.source, {"new": b"1"})
        self.assertIn("folder", self.share())

    def test_single_secret_file_needs_its_pattern(self) -> None:
        files = dict.fromkeys(("network.key", ".env", ".ssh/id", "peer/key", "token"), b"1")
        write_tree(self.root, files | {"a.toml": INVITATION.encode(), "peer/version": b"", "peer/messages.sqlite": b""})
        internals_of(self.ann).secret_files.add(str(self.root / "token"))
        for path in (*files, "a.toml"):
            self.source = self.root / path
            self.assertIn(f"!{self.source.name}", self.refusal())
            self.refusal(exclude=["!other"])
            self.assertIn("file", self.share(exclude=[f"!{self.source.name}"]))

    def test_public_key_and_an_applications_file_in_a_data_directory_are_no_secrets(self) -> None:
        write_tree(
            self.root, dict.fromkeys((".ssh/id.pub", "d/key", "d/version", "d/messages.sqlite", "d/report", "key"), b"")
        )
        for path in ".ssh/id.pub", "d/report", "key":
            self.assertIn("file", self.network.result(self.ann.share(self.root / path)))

    def test_withheld_secret_is_a_problem_at_both_ends_until_the_user_has_chosen(self) -> None:
        overviews = {node: NodeOverview(node, self.network.world.seconds) for node in (self.ann, self.bob)}
        for overview in overviews.values():
            overview.start()

        def problems() -> list[tuple[list[str], list[bool]]]:
            self.network.advance(15)
            return [
                ([each["code"] for each in overview.status()["warnings"]], [each["ok"] for each in check_folders(node)])
                for node, overview in overviews.items()
            ]

        self.share(watch=True)
        write_tree(self.source, {"new/.git/HEAD": b"1"})
        self.network.advance(10)
        self.fetch()
        self.assertEqual(problems(), [(["folder-incomplete"], [False])] * 2)
        self.assertRegex(check_folders(self.ann)[0]["do"], "--exclude .?!.git")
        self.share(exclude=[".git"])
        self.fetch()
        self.assertEqual(problems(), [([], [True])] * 2)

    def test_partial_copy_reports_only_the_withheld_secrets_that_it_selects(self) -> None:
        self.share(watch=True)
        write_tree(self.source, {"sub/.env": b"1"})
        self.network.advance(10)
        for pattern, is_ok in ("a.txt", True), ("sub", False):
            self.fetch(only=[pattern])
            self.assertEqual([each["ok"] for each in check_folders(self.bob)], [is_ok])
