"""`--web-folder` serves no data directory, key or token."""

import os
import sys
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.nodes.folders.trees import write_tree
from tests.web.client import connect
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.web.user_pages import UserPagesFolder, read_folder

PEER = dict.fromkeys(("key", "version", "messages.sqlite", "groups/a/messages.sqlite", "www/page.html"), b"1")


class FolderSecretTests(SynchronousTestCase):
    def setUp(self):
        self.root = Path(self.mktemp()).resolve()
        write_tree(self.root, {"site/page.html": b"1", "site/sub/access": b"2"})
        self.site = self.root / "site"

    def served(self, folder, *paths):
        def is_served(path):
            connection = connect(UserPagesFolder.guarded(str(folder), lambda: [str(self.site / "sub/access")]))
            connection.send("GET", f"/{path}")
            return connection.answer.status == 200

        return [*filter(is_served, paths)]

    def test_only_pages_are_served_whatever_their_mode(self):
        line = Invitation([("10.0.0.1", 5050)], key=bytes(32)).line().encode()
        write_tree(self.site / "peer", PEER)
        write_tree(self.site, {"network.key": b"1", "peer.toml": line})
        (self.site / "page.html").chmod(0o600)
        secrets = "sub/access", "network.key", "peer.toml", *(f"peer/{path}" for path in PEER)
        self.assertEqual(self.served(self.site, "page.html", *secrets), ["page.html"])

    def test_links_lead_to_pages_but_not_to_secrets(self):
        if sys.platform == "win32":
            raise SkipTest("Symbolic links need a privilege on Windows.")
        write_tree(self.root / "peer", PEER)
        write_tree(self.root, {"assets/app.js": b"1"})
        links = {"assets": "assets", "groups": "peer/groups", "log": "peer/messages.sqlite", "index.html": "peer/key"}
        for name, target in links.items():
            (self.site / name).symlink_to(self.root / target)
        os.link(self.site / "sub/access", self.site / "hard")
        found = self.served(self.site, "assets/app.js", "groups/a/messages.sqlite", "log", "", "hard")
        self.assertEqual(found, ["assets/app.js"])

    def test_data_directory_is_refused_but_not_a_folder_that_the_user_has_added_to_it(self):
        write_tree(peer := self.root / "peer", PEER)
        for folder in peer, peer / "groups/a":
            self.assertRaises(ValueError, read_folder, folder)
        self.assertEqual(self.served(read_folder(peer / "www"), "page.html"), ["page.html"])
