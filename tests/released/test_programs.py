"""The release step that runs an earlier release's tests selects the right files, and accepts only excused failures."""

from __future__ import annotations

import contextlib
import io
import tempfile
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.released import HERE
from tests.released.programs import PUBLIC_TESTS, ROOT, public_tests, read_excuses, replace_package, report


class ProgramsTests(SynchronousTestCase):
    def tree(self, *names: str) -> Path:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        for name in names:
            Path(folder.name, name).parent.mkdir(parents=True, exist_ok=True)
            Path(folder.name, name).touch()
        return Path(folder.name)

    def test_every_listed_path_exists_for_the_next_release(self) -> None:
        self.assertEqual([path for path in PUBLIC_TESTS if not (ROOT / path).exists()], [])

    def test_public_tests_are_selected_with_the_long_ones_last(self) -> None:
        wanted = ["tests/live/api/live_aio.py", "tests/test_testing.py", "tests/cli/long_advice.py"]
        tree = self.tree(*wanted, "tests/core/test_pings.py", "tests/web/client.py", "tests/nodes/long_schedules.py")
        self.assertEqual(public_tests(tree), wanted)

    def test_only_the_package_is_replaced_and_none_of_its_old_modules_remain(self) -> None:
        tree = self.tree("twisted_p2p/old.py", "twisted/old.py", "docs/old.py")
        replace_package(tree, self.tree("twisted_p2p/new.py", "twisted/new.py", "docs/new.py"))
        files = {file.relative_to(tree).as_posix() for file in tree.rglob("*.py")}
        self.assertEqual(files, {"twisted_p2p/new.py", "twisted/new.py", "docs/old.py"})

    def test_excuse_needs_a_reason_and_applies_to_one_release(self) -> None:
        text = "# comment\n\n1.3.0 a.py::test_a It patches internals.\n1.4.0 b.py It imports internals.\n"
        self.assertEqual(read_excuses(text, "1.4.0"), {"b.py": "It imports internals."})
        self.assertRaises(ValueError, read_excuses, "1.4.0 b.py", "1.4.0")
        self.assertEqual(read_excuses((HERE / "excused.txt").read_text(encoding="utf-8"), "unreleased"), {})

    def test_check_passes_only_if_every_failure_is_excused(self) -> None:
        for failed_before, excuses, verdict, is_passed in [
            ([], {}, "BROKEN", False),
            (["a.py"], {}, "UNCHECKED", False),
            ([], {"a.py": "It imports internals."}, "EXCUSED", True),
        ]:
            with contextlib.redirect_stdout(io.StringIO()) as output:
                self.assertEqual(report(["a.py"], failed_before, excuses), is_passed)
            self.assertEqual(output.getvalue().split()[:2], [verdict, "a.py:"])
