"""Checks that a live test runs the first task of each guide, and each backup and restore."""

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).resolve().parents[2]
GUIDES = sorted((ROOT / "docs" / "guides").glob("*.md"))
_PROGRAM = "manual/live_examples.py::test_guide_program_prints_what_its_last_comment_says"
FIRST_TASKS = {
    "access-control": "manual/live_guides.py::test_access_control_admits",
    "alternatives": _PROGRAM,
    "archive": "manual/live_guides.py::test_archive_stores",
    "backup": "manual/live_recipes.py::test_restored_peer_keeps_its_id",
    "blockchain": "manual/live_guides.py::test_blockchain_peers",
    "concepts": "manual/live_recipes.py::test_examples_of_the_concepts",
    "deployment": "manual/live_booted.py::test_deployment_guide_yields",
    "dictionary": "manual/live_guides.py::test_dictionary_changes",
    "faq": _PROGRAM,
    "files": "manual/live_guides.py::test_files_command",
    "folders": "manual/live_guides.py::test_folders_commands",
    "groups": "api/live_groups.py::test_example_of_the_guide",
    "installation": "compat/live_packaging.py::test_twistd_lists_and_loads_the_plugin_after_installation",
    "members": "manual/live_guides.py::test_members_commands",
    "messenger": "manual/live_guides.py::test_messenger_delivers",
    "migrating": "manual/live_tutorial.py::test_migrated_p2p_network_programs",
    "monitoring": "manual/live_guides.py::test_monitoring_commands",
    "networking": "manual/live_guides.py::test_lan_peers_find_each_other",
    "other-languages": "manual/live_guides.py::test_curl_subscriber",
    "posts": _PROGRAM,
    "python": "manual/live_guides.py::test_python_shop",
    "quickstart": "manual/live_tutorial.py::test_p2p_run_prints_the_documented_session",
    "services": _PROGRAM,
    "streaming": "api/live_streams.py::test_program_in_the_guide",
    "testing": "manual/live_examples.py::test_examples_of_the_testing_guide",
    "three-machines": "manual/live_draining.py::test_service_moves_to_three_machines",
    "troubleshooting": "manual/live_guides.py::test_doctor_finds",
    "tunnels": "cli/live_tunnel_recipe.py::test_ssh_works",
    "twistd": "manual/live_guides.py::test_twistd_application",
    "validation": "manual/live_guides.py::test_validation_program",
    "values": "api/live_values.py::test_example_of_the_guide",
    "web-ui": "manual/live_guides.py::test_web_ui_is_served",
    "web-workers": "manual/live_recipes.py::test_chat_of_the_web_workers_guide",
}
"""Each guide's test in `tests/live`, by the start of its name.

The commands of `installation` change the machine, so its test installs the built packages instead. The other tests take
the steps from the page.
"""
BACKUPS = {
    "archive: Backups and disk usage": FIRST_TASKS["archive"],
    "backup: Back up": FIRST_TASKS["backup"],
    "backup: Restore": FIRST_TASKS["backup"],
    "backup: Restoring a member": "manual/live_guides.py::test_member_that_is_restored",
    "blockchain: Restoring from an archive": "manual/live_blockchain.py::test_newcomer_restores_the_chain",
    "members: Backing up the founder's key": "manual/live_guides.py::test_backup_of_the_founders_key",
}


class GuideCoverageTests(SynchronousTestCase):
    """If one of these fails, write a test with `tests.live.manual.reader`, and list it above."""

    def test_each_guide_has_a_test_of_its_first_task(self) -> None:
        self.assertEqual({page.stem for page in GUIDES}, {*FIRST_TASKS})

    def test_each_section_on_a_backup_or_a_restore_has_a_test(self) -> None:
        heading = re.compile(r"(?im)^##+ (.*\b(?:back(?:ing)? ?ups?|restore|restoring)\b.*)$")
        found = {f"{page.stem}: {title}" for page in GUIDES for title in heading.findall(page.read_text("utf-8"))}
        self.assertEqual(found, {*BACKUPS})

    def test_each_listed_test_exists(self) -> None:
        for test in {*FIRST_TASKS.values(), *BACKUPS.values()}:
            module, name = test.split("::")
            source = (ROOT / "tests" / "live" / module).read_text(encoding="utf-8")
            self.assertEqual(source.count(f"\ndef {name}"), 1, test)
