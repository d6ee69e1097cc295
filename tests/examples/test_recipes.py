"""The recipes and guides that promise to lose no work, run against the failures that they describe."""

import ast
import re
import sqlite3
import sys
from types import SimpleNamespace
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from tests.examples.test_examples import EXAMPLES
from twisted_p2p import LAN, AskError, Config, NoAnswer, NoHandler, NotStarted, PeerAway, PeerLost
from twisted_p2p.testing import MemoryNetwork


def config_of(example: str) -> Config:
    """Return the settings of the sensor or the collector, without running the program."""
    scope: dict[str, Any] = {"attrs": attrs, "LAN": LAN}
    for statement in ast.parse((EXAMPLES / example).read_text(encoding="utf-8")).body:
        if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) in ("seconds", "readings", "config"):
            exec(ast.unparse(statement), scope)  # noqa: S102 (our own example)
    return scope["config"]


class SensorTests(SynchronousTestCase):
    def test_each_limit_holds_14_days_of_ten_sensors(self) -> None:
        network = MemoryNetwork(real_keys=True)
        sensor = network.node()
        network.settle()
        log = sensor.shell.core.log
        before = log.size
        network.result(sensor.broadcast(-20.123, topic="readings." + "x" * 32))
        network.advance(1)
        config, seconds = config_of("sensor.py"), 14 * 86_400
        self.assertGreater(log.size - before, 300)
        self.assertGreaterEqual(config.retention_age, max(seconds + 1, LAN.retention_age))
        self.assertGreater(config.retention_count, 10 * seconds)
        self.assertGreater(config.retention_bytes, 10 * seconds * (log.size - before))
        self.assertEqual(config_of("collector.py"), config)

    def test_documented_rule_predicts_the_size_of_a_message_in_the_log(self) -> None:
        page = (EXAMPLES.parent / "reference" / "guarantees.md").read_text(encoding="utf-8")
        overhead = int(re.findall(r"counts as \*\*(\d+)", page)[0])
        network = MemoryNetwork(real_keys=True)
        sensor = network.node()
        network.settle()
        log = sensor.shell.core.log
        for topic, value in (("readings.cellar", "-20.1"), ("t", "x" * 1000)):
            before = log.size
            network.result(sensor.broadcast(value, topic=topic))
            network.advance(1)
            predicted = overhead + len(topic) + len(f'"{value}"')
            self.assertLess(abs(log.size - before - predicted), 20)


class ExactlyOnceTests(SynchronousTestCase):
    def test_loop_of_the_guide_resumes_with_the_message_whose_handler_has_failed(self) -> None:
        page = (EXAMPLES.parent / "guides" / "python.md").read_text(encoding="utf-8")
        program = re.findall(r"(?s)### Process each message exactly once\n.*?```py\n(.*?)```", page)[0]
        db, failures = sqlite3.connect(":memory:"), [2]
        self.addCleanup(db.close)
        db.executescript("CREATE TABLE progress (cursor); INSERT INTO progress VALUES (0); CREATE TABLE orders (n)")

        def process(db: sqlite3.Connection, value: int) -> None:
            db.execute("INSERT INTO orders VALUES (?)", (value,))
            if value in failures:
                failures.clear()
                raise sqlite3.OperationalError("database is locked")

        def subscribe(pattern: str, after: int, on_gap: object) -> list[SimpleNamespace]:
            return [SimpleNamespace(value=number, cursor=number) for number in range(after + 1, 4)]

        scope = {"db": db, "process": process, "peer": SimpleNamespace(subscribe=subscribe), "report_loss": None}
        self.assertRaises(sqlite3.OperationalError, exec, program, scope)
        exec(program, scope)  # noqa: S102 (our own guide)
        self.assertEqual(db.execute("SELECT n FROM orders").fetchall(), [(1,), (2,), (3,)])


class DurableJobsTests(SynchronousTestCase):
    """Runs `main` with a scripted peer, and with Deferreds in place of asyncio."""

    def setUp(self) -> None:
        self.database = sqlite3.connect(":memory:")
        self.addCleanup(self.database.close)
        self.pauses: list[float] = []

    def start(self, numbers: range, answer: Any) -> Deferred[None]:
        class Peer:
            async def __aenter__(self) -> Peer:
                return self

            async def __aexit__(self, *_: object) -> None:
                pass

            async def join_network(self) -> None:
                pass

            async def ask_any(self, value: dict[str, int], **_: object) -> Any:
                result = answer(value["number"])
                return await result if isinstance(result, Deferred) else result

        async def sleep(seconds: float) -> None:
            self.pauses.append(seconds)

        def exit(text: str) -> None:
            raise RuntimeError(text)

        source = (EXAMPLES / "durable_jobs.py").read_text(encoding="utf-8").replace("jobs.db", ":memory:")
        scope: dict[str, Any] = {"__name__": "durable_jobs"}
        exec(source, scope)  # noqa: S102 (our own example)
        scope["database"].close()
        scope.update(
            database=self.database,
            print=lambda *_, **__: None,
            sys=SimpleNamespace(argv=[sys.executable, *map(str, numbers)], exit=exit),
            AsyncNetwork=lambda **_: Peer(),
            asyncio=SimpleNamespace(sleep=sleep, gather=lambda *all: gatherResults(map(Deferred.fromCoroutine, all))),
        )
        return Deferred.fromCoroutine(scope["main"]())

    def rows(self) -> list[Any]:
        return self.database.execute("SELECT done, result, error FROM jobs").fetchall()

    def test_job_completes_after_any_number_of_lost_workers(self) -> None:
        errors = [PeerLost, NoAnswer, NoHandler, NotStarted, PeerAway] * 20

        def answer(number: int) -> int:
            if errors:
                raise errors.pop()()
            return number

        self.successResultOf(self.start(range(1), answer))
        self.assertEqual(self.rows(), [(1, 0, None)])
        self.assertTrue(600 <= max(self.pauses) <= 1200)

    def test_long_backlog_has_a_bounded_number_of_open_calls(self) -> None:
        calls: list[Deferred[int]] = []
        done = self.start(range(250), lambda _: calls.append(Deferred()) or calls[-1])
        self.assertEqual(len(calls), 100)
        for call in calls:
            call.callback(7)
        self.successResultOf(done)
        self.assertEqual(self.rows(), [(1, 7, None)] * 250)

    def test_failed_job_is_reported_and_repeated_at_the_next_start(self) -> None:
        def answer(number: int) -> int:
            if not number:
                raise AskError("Disk full.")
            return number

        self.assertIn("Failed jobs: 1.", str(self.failureResultOf(self.start(range(2), answer), RuntimeError).value))
        self.assertEqual(self.rows(), [(0, None, "Disk full."), (1, 1, None)])
        self.successResultOf(self.start(range(0), int))
        self.assertEqual(self.rows(), [(1, 0, None), (1, 1, None)])
