"""Tests for `--app`."""

import sys
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from tests.run.test_options import parsed
from twisted_p2p.run.app_loader import ApplicationError, ApplicationExit, EntryPoint, HostedApplication
from twisted_p2p.testing import MemoryNetwork


class EntryPointTests(SynchronousTestCase):
    """The function is found by module or by file."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()
        self.patch(sys, "path", [*sys.path])
        self.addCleanup(sys.modules.pop, "sample_app", None)

    def load(self, text: str, source: str = "def setup(node): return 7", name: str = "sample_app") -> Any:
        (self.folder / f"{name}.py").write_text(source, encoding="utf-8")
        return EntryPoint.parse(text, str(self.folder)).load()

    def test_module_is_found_in_the_folder(self) -> None:
        self.assertEqual(self.load("sample_app:setup")(None), 7)

    def test_file_is_found_by_relative_path(self) -> None:
        self.assertEqual(self.load(f"../{self.folder.name}/sample_app.py:setup")(None), 7)

    def test_error_says_what_is_missing(self) -> None:
        for text, expected in {
            "absent_app.sub:setup": f"neither in {self.folder} nor installed",
            "absent_app.py:setup": "absent_app.py does not exist",
            "sample_app:set_up": "has no function set_up. Did you mean setup?",
        }.items():
            self.assertIn(expected, str(self.assertRaises(ApplicationError, self.load, text)))

    def test_failing_import_inside_the_module_shows_its_traceback(self) -> None:
        error = self.assertRaises(ApplicationError, self.load, "sample_app:setup", "import absent_library")
        self.assertIn('sample_app.py", line 1', str(error))

    def test_file_with_the_name_of_a_loaded_module_is_refused(self) -> None:
        self.assertIn("Rename", str(self.assertRaises(ApplicationError, self.load, "json.py:loads", name="json")))

    def test_option_requires_a_function_and_disables_the_console(self) -> None:
        self.assertTrue(parsed("--app", "a.b:c")["no-console"])
        for wrong in ("", "coin", "coin.py", "coin:", ":setup", ".coin:setup", "a/b:setup"):
            self.assertIn("--app: ", str(self.assertRaises(UsageError, parsed, "--app", wrong)))


class HostedApplicationTests(SynchronousTestCase):
    """What the function returns lives as long as the peer."""

    def setUp(self) -> None:
        self.node = MemoryNetwork().node()

    def test_immediate_failure_prevents_the_start(self) -> None:
        async def failing(node: Any) -> None:
            raise KeyError("coin")

        for function in (failing, lambda node: {}["coin"]):
            error = self.assertRaises(ApplicationError, HostedApplication(function).start, self.node)
            self.assertIn("KeyError: 'coin'", str(error)[:80], "twistd shows only the start of a daemon's error")
            self.assertIn("Traceback", str(error))

    def test_generator_function_is_refused_because_its_body_would_never_run(self) -> None:
        def generator(node: Any) -> Any:
            yield node

        async def async_generator(node: Any) -> Any:
            yield node

        for function in (generator, async_generator):
            self.assertIn(
                "await", str(self.assertRaises(ApplicationError, HostedApplication(function).start, self.node))
            )

    def test_later_failure_is_logged_and_reported(self) -> None:
        waited: Deferred[None] = Deferred()
        application = HostedApplication(lambda node: waited)
        application.start(self.node)
        self.assertEqual(application.problem(), "")
        waited.errback(KeyError("coin"))
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)
        self.assertEqual(application.problem(), "The application failed: KeyError: 'coin'")

    def test_stopped_node_is_a_problem_unless_the_process_is_stopping(self) -> None:
        node = self.node
        application = HostedApplication(lambda node: None)
        application.start(node)
        self.assertEqual(application.problem(), "")
        node.stopService()
        self.assertIn("stopped its node", application.problem())
        self.successResultOf(application.stop())
        self.assertEqual(application.problem(), "")
        self.assertRaises(ApplicationError, HostedApplication(lambda node: None).start, node)

    def test_exit_code_is_interpreted_as_by_python(self) -> None:
        for argument, code in ((None, 0), (0, 0), (3, 3), ("no wallet", 1)):
            waited: Deferred[Any] = Deferred()
            codes: list[int] = []
            application = HostedApplication(lambda node, waited=waited: waited.addCallback(sys.exit))  # type: ignore[misc]  # a default argument
            application.on_exit = codes.append
            application.start(self.node)
            waited.callback(argument)
            self.assertEqual((codes, application.problem()), ([code], ""))
        self.assertEqual(
            self.assertRaises(ApplicationExit, HostedApplication(lambda _: sys.exit(4)).start, self.node).code, 4
        )

    def test_coroutine_is_cancelled_silently_at_the_stop(self) -> None:
        seen = []

        async def main(node: Any) -> None:
            try:
                await Deferred()
            finally:
                seen.append(node)

        application = HostedApplication(main)
        application.start(self.node)
        self.assertEqual(seen, [])
        self.successResultOf(application.stop())
        self.assertEqual(seen, [self.node])

    def test_returned_service_is_started_and_stopped(self) -> None:
        service = Service()
        application = HostedApplication(lambda node: service)
        application.start(self.node)
        self.assertTrue(service.running)
        self.successResultOf(application.stop())
        self.assertFalse(service.running)
