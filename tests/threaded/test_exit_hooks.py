"""Tests for the hooks that run at process exit, and their order."""

import os
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT = 20.0  # seconds to wait for a thread, so that a hang fails the test

PROGRAM = """
import atexit, sys, tempfile, os, signal
from twisted_p2p.threaded.exit_hooks import call_at_exit

def say(*words): print(*words, flush=True)

atexit.register(say, "handler before the start")
folder = tempfile.TemporaryDirectory()
call_at_exit(lambda: say("first", os.path.exists(folder.name)))
call_at_exit(lambda: say("never"))()
call_at_exit(lambda: say("second"))
atexit.register(say, "handler after the start")
"""
INTERRUPTED = """
signal.signal(signal.SIGINT, signal.default_int_handler)  # shells have what runs in the background ignore it
call_at_exit(lambda: (say("third"), signal.raise_signal(signal.SIGINT), say("never")))
"""
CHILD = """
import multiprocessing, threading, time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from twisted_p2p.threaded.exit_hooks import call_at_exit

def job(number):
    call_at_exit(lambda: print("stopped", flush=True))
    ThreadPoolExecutor().submit(print, "a thread of a pool", flush=True)
    gate = threading.Event()
    threading.Thread(target=lambda: (gate.wait(), print("a thread", flush=True))).start()
    threading.Timer(0.05, gate.set).start()

if __name__ == "__main__":
    context = multiprocessing.get_context("fork")
    child = context.Process(target=job, args=(1,))
    child.start()
    child.join()
    with ProcessPoolExecutor(1, context) as pool:
        pool.submit(job, 2).result()
"""


class AtEndTests(SynchronousTestCase):
    """A program that exits without calling `stop`."""

    def run_program(self, text: str) -> list[str]:
        """Run a program, check that it writes nothing to stderr, and return its lines of output."""
        path = Path(self.mktemp())
        path.write_text(text, encoding="utf-8")
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        arguments = [sys.executable, str(path)]
        done = subprocess.run(arguments, env=environment, capture_output=True, text=True, check=True)
        self.assertEqual(done.stderr, "")
        return done.stdout.splitlines()

    def test_hooks_run_after_exit_handlers_and_before_temporary_folders_are_removed(self) -> None:
        """Exit handlers can therefore use a peer, whenever they were registered."""
        handlers = ["handler after the start", "handler before the start"]
        self.assertEqual(self.run_program(PROGRAM), [*handlers, "second", "first True"])

    def test_ctrl_c_during_a_hook_skips_the_remaining_hooks_without_a_traceback(self) -> None:
        handlers = ["handler after the start", "handler before the start"]
        self.assertEqual(self.run_program(PROGRAM + INTERRUPTED), [*handlers, "third"])

    @posix_only("Windows has no fork")
    def test_hooks_run_in_multiprocessing_children_after_their_threads(self) -> None:
        """Such children run no exit handlers."""
        one = ["a thread of a pool", "a thread", "stopped"]
        self.assertEqual(self.run_program(CHILD), [*one, *one])
