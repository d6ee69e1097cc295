"""A folder publishes well-known secrets only if the user has included them, or an earlier release did so."""

from __future__ import annotations

import re
from typing import Any

import msgspec

from tests.logs import logged, texts
from tests.nodes.folders.test_sharing import FolderCase
from tests.nodes.folders.trees import read_files, write_tree
from twisted_p2p import FileError
from twisted_p2p.nodes.node import internals_of

SECRETS = {".env": b"1", "sub/.env.local": b"2", ".git/config": b"3", "sub/.ssh/id": b"4", "founder.key": b"5"}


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
