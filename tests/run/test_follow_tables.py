"""The followed folders of a configuration file."""

import os
import time

from tests.run.test_config_file import ConfigFileCase
from twisted_p2p import AccessError
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.nodes.folders.following import FollowEntry
from twisted_p2p.run.declared_folders import make_followers
from twisted_p2p.run.reload_check import check_unchanged
from twisted_p2p.testing import MemoryNetwork

ID = "7c1e55d09b3f4a68b2d07e91c4a5f310"
FOLLOW = f'[[follow]]\nfolder = "releases@{ID}"\ntarget = "copy"\n'


class FollowTableTests(ConfigFileCase):
    def test_tables_become_entries_with_targets_beside_the_file(self):
        options = self.read(
            f'{FOLLOW}[[follow]]\nfolder = "docs@Ann"\ntarget = "~/docs/"\ndelete = true\nmax-delete = 0\n'
            'only = "*.pdf"\nadopt = true\ntimeout = 600\ngroup = "team"'
        )
        home = os.path.abspath(os.path.expanduser("~/docs"))
        expected = [
            FollowEntry("releases", ID, str(self.folder / "copy")),
            FollowEntry("docs", "Ann", home, True, "team", True, 0, ("*.pdf",), True, 600.0),
        ]
        self.assertEqual((options.followed, options.warnings), (expected, []))

    def test_folder_is_read_as_people_paste_it(self):
        for text, expected in {
            f" releases@{ID.upper()}/ ": ("releases", ID, False),
            f"v@2@{ID * 2}": ("v@2", ID * 2, False),
            "releases@ann@example.org": ("releases", "ann@example.org", True),
            "releases@cafe": ("releases", "cafe", True),
        }.items():
            (entry,) = self.read(FOLLOW.replace(f"releases@{ID}", text)).followed
            self.assertEqual((entry.name, entry.publisher, entry.is_member_name), expected)

    def test_target_may_have_a_japanese_space_but_no_invisible_character(self):
        (entry,) = self.read(FOLLOW.replace("copy", "photos\\u30002026")).followed
        self.assertEqual(entry.target, str(self.folder / "photos\u30002026"))
        for character in "\\u200b", "\\u00a0":
            self.assertIn("invisible character", self.error(FOLLOW.replace("copy", f"www{character}")))

    def test_error_names_the_wrong_entry(self):
        invitation = Invitation([("127.0.0.1", 1)], key=bytes(32)).line()
        for text, expected in {
            "[follow]\ntarget = 1": "double brackets",
            "follow = [1]": "double brackets",
            "[[follows]]": "Did you mean follow?",
            FOLLOW.replace(f"@{ID}", ""): "[[follow]] number 1: The publisher is missing",
            FOLLOW.replace(ID, " "): "The publisher is missing",
            FOLLOW.replace(f"releases@{ID}", f"folder:{ID * 2}"): "The publisher is missing",
            FOLLOW.replace(ID, ID[:31]): "has 31 digits, but needs 32 to 64",
            FOLLOW.replace(ID, f"{ID * 2}0"): "has 65 digits",
            FOLLOW.replace(ID, "a b" * 30): "A name must have",
            FOLLOW.replace(ID, invitation): "number 1: Write folder =",
            FOLLOW.replace("releases", "/srv/releases"): "Invalid folder name",
            FOLLOW.replace(f'"releases@{ID}"', "1"): "number 1: Write folder =",
            FOLLOW.replace('target = "copy"', ""): "The key target is missing",
            FOLLOW.replace('"copy"', '""'): "target must be",
            FOLLOW.replace('"copy"', "1"): "target must be",
            FOLLOW.replace("copy", "C:\\temp"): "Windows path in single quotes",
            FOLLOW + FOLLOW.replace("copy", "./copy/"): "number 2: Number 1 has the same target",
            FOLLOW + 'only = ["top", "src\\bin"]': "Separate directories with forward slashes",
            FOLLOW + "max_delete = 1": "Unknown key max_delete. The keys are: folder, target, delete, max-delete",
            FOLLOW + "lan = true": "above the first table",
            FOLLOW + 'delete = "false"': "delete must be true or false",
            FOLLOW + "max-delete = 1": "requires delete",
            FOLLOW + "delete = true\nmax-delete = -1": "max-delete must be",
            FOLLOW + "delete = true\nmax-delete = true": "max-delete must be",
            FOLLOW + "only = []": "only must be",
            FOLLOW + "only = [1]": "only must be",
            FOLLOW + 'only = ""': "only must be",
            FOLLOW + 'only = "a\\\\"': "number 1: only: ",
            FOLLOW + "timeout = 0": "timeout must be",
            FOLLOW + "timeout = inf": "timeout must be",
            FOLLOW + 'timeout = "60"': "timeout must be",
            FOLLOW + 'group = "Team"': "A group name has",
            FOLLOW + f'group = "{invitation}"': "group must be",
            FOLLOW + "group = 1": "group must be",
        }.items():
            self.assertIn(expected, error := self.error(text))
            self.assertNotIn(invitation, error)

    def test_target_in_the_data_directory_prevents_the_start(self):
        node = MemoryNetwork().node()
        self.assertEqual(len(make_followers(node, self.read(f'data-dir = "cop"\n{FOLLOW}'), time.time)), 1)
        options = self.read(f'data-dir = "."\n{FOLLOW}')
        self.assertRaisesRegex(ValueError, "number 1: The target is inside", make_followers, node, options, time.time)

    def test_reload_fails_if_the_entries_have_changed_or_are_invalid(self):
        without, options = self.read("port = 7"), self.read(FOLLOW)
        check_unchanged(options)
        self.assertRaisesRegex(AccessError, "Restart the peer", check_unchanged, without)
        self.file.write_bytes(f"{FOLLOW}delete = true".encode())
        self.assertRaisesRegex(AccessError, "Restart the peer", check_unchanged, options)
        self.file.write_bytes(f"{FOLLOW}delete = 1".encode())
        self.assertRaisesRegex(AccessError, "is invalid.*delete must be", check_unchanged, options)
        self.assertRaisesRegex(AccessError, "is invalid.*delete must be", check_unchanged, without)
        self.file.unlink()
        check_unchanged(options)
