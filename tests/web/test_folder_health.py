"""Tests for the results of `p2p doctor` and `p2p status` about folders."""

import shutil

from tests.nodes.folders.test_sharing import FolderCase
from twisted_p2p.web.folder_routes import check_folders
from twisted_p2p.web.monitor.doctor import run_checks
from twisted_p2p.web.monitor.overview import NodeOverview


class FolderHealthTests(FolderCase):
    """Tests for `check_folders`."""

    def test_stalled_watch_fails_the_check_with_its_cause(self) -> None:
        self.assertEqual(check_folders(self.ann), [])
        self.share(watch=True)
        self.assertEqual([each["ok"] for each in check_folders(self.ann)], [True])
        shutil.rmtree(self.source)
        self.network.advance(3)
        (check,) = check_folders(self.ann)
        self.assertFalse(check["ok"])
        self.assertRegex(check["text"], r"its disk is mounted\. Last success: 20")

    def test_status_warns_without_a_name_or_path_until_a_paused_folder_resumes(self) -> None:
        overview = NodeOverview(self.ann, self.network.world.seconds)
        overview.start()
        self.share(watch=True)
        self.source.rename(self.root / "away")
        self.network.advance(3)
        (warning,) = overview.status()["warnings"]
        self.assertEqual(warning["code"], "folder-paused")
        self.assertNotIn("project", str(warning))
        self.assertEqual([each["check"] for each in run_checks(overview.findings) if not each["ok"]], ["folders"])
        (self.root / "away").rename(self.source)
        self.network.advance(3)
        self.assertEqual(overview.status()["warnings"], [])
        self.ann.shell.core.restart_state.restores += 1
        self.network.advance(3)
        self.assertEqual(overview.findings.codes(), ["folder-paused"])

    def test_offline_publisher_is_mentioned_but_is_no_failure(self) -> None:
        self.fetch(self.share())
        self.join()
        self.ann.unshare("project/")
        self.fetch()
        (check,) = check_folders(self.bob)
        self.assertEqual(
            (check["ok"], check["text"]), (True, "1 folder without errors; 1 not confirmed by the publisher")
        )
