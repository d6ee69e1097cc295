"""Tests for the hooks that run in forked child processes."""

import gc
import os
import subprocess
import sys
import weakref
from pathlib import Path
from typing import Any

from twisted.internet.testing import MemoryReactor
from twisted.trial.unittest import SynchronousTestCase

from tests.forked import in_child
from tests.systems import posix_only
from twisted_p2p.net.after_fork import leak_object, register_fork_hook, stays_with_parent

ROOT = Path(__file__).resolve().parents[2]

C_FORK_SCRIPT = """
import ctypes, os
from twisted_p2p.net import after_fork

class Thing: pass

thing, seen = Thing(), []
after_fork.register_fork_hook(thing, lambda _: seen.append(os.getpid()))
after_fork.check_for_fork()
assert not seen
# Fork like a server written in C, without notifying Python.
child = ctypes.PyDLL(None).fork()
if child == 0:
    told = list(seen)
    after_fork.check_for_fork()
    after_fork.check_for_fork()
    os._exit(told != [] or seen != [os.getpid()])
raise SystemExit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


class Thing:
    """An object for a child process to inherit."""


class ForkHookTests(SynchronousTestCase):
    """A process with peers forks."""

    @posix_only("Windows has no fork")
    def test_hooks_of_live_owners_run_in_children_and_grandchildren_but_not_the_parent(self) -> None:
        thing, other, seen = Thing(), Thing(), list[Any]()
        register_fork_hook(thing, lambda owner: seen.append(owner is thing))
        register_fork_hook(other, lambda _: seen.append("gone"))
        del other
        self.assertEqual(in_child(lambda: list(seen), lambda: in_child(lambda: list(seen))), [[True], [[True, True]]])
        self.assertEqual(seen, [])

    def test_reactor_continues_in_the_child_only_if_it_has_not_started_as_in_a_daemon(self) -> None:
        reactor = MemoryReactor()
        self.assertFalse(stays_with_parent(reactor))
        reactor.running = True
        self.assertTrue(stays_with_parent(reactor))

    def test_leaked_object_survives_garbage_collection(self) -> None:
        found = []
        for keep in (leak_object, id):
            thing = Thing()
            found.append(weakref.ref(thing))
            keep(thing)
            del thing
        gc.collect()
        self.assertEqual([reference() is None for reference in found], [False, True])

    @posix_only("Windows has no fork")
    def test_fork_from_c_code_is_detected_at_the_next_check(self) -> None:
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        subprocess.run([sys.executable, "-c", C_FORK_SCRIPT], env=environment, check=True)
