"""Programs, pickles and installed scripts of earlier versions find modules by the paths that these had."""

from __future__ import annotations

import importlib
import inspect
import pickle
import re
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

import twisted_p2p
from tests.systems import is_importable_here
from twisted_p2p import compat

PUBLIC = {
    "aio": "AsyncNetwork",
    "archive.newcomer": "HistoryProgress",
    "blocking": "Network",
    "direct": "Direct",
    "files.words": "Progress",
    "messages": "Message",
    "node": "Node",
    "nodes.files.words": "Progress",
    "reader": "MessageReader",
}
"""Where public names were defined in 0.1."""

ROOT = Path(twisted_p2p.__file__).parent


def member_names(cls: type) -> set[str]:
    """Return the class's attributes, and the instance attributes that its module declares or assigns."""
    source = inspect.getsource(sys.modules[cls.__module__])
    return {*dir(cls), *re.findall(r"(?:self\.|^    )(\w+)", source, re.MULTILINE)}


class MovedTests(SynchronousTestCase):
    """A module has one place, and may be found by two."""

    def test_same(self) -> None:
        """Each is there once: what was imported by its old path is what was imported by its new one."""
        for old, new in compat.MOVED_MODULES.items():
            found = importlib.import_module(f"twisted_p2p.{old}")
            self.assertIs(found, importlib.import_module(f"twisted_p2p.{new}"), old)

    def test_every_entry_of_the_table_of_renamed_names_resolves(self) -> None:
        """An old name of a module or a class is the same object as the current name."""
        for path, entries in compat.RENAMED.items():
            if not is_importable_here(path):
                continue
            module = importlib.import_module(f"twisted_p2p.{path}")
            for old, new in (entry.split("=") for entry in entries.split()):
                owner, _, member = old.rpartition(".")
                if owner:
                    self.assertIn(member, vars(getattr(module, owner)))
                    self.assertIn(new, member_names(getattr(module, owner)), f"{path}: {old}")
                else:
                    source, _, name = new.rpartition(":")
                    current = getattr(importlib.import_module(f"twisted_p2p.{source or path}"), name)
                    self.assertIs(getattr(module, old), current, f"{path}: {old}")

    def test_old_module_is_an_attribute_of_its_package(self) -> None:
        """A program can reach an old module through its package, without importing the module first."""
        script = "import twisted_p2p.core.overlay as o; assert o.doorkeeper is o.relayserver; o.nothing"
        done = subprocess.run([sys.executable, "-c", script], capture_output=True, check=False)
        self.assertIn(b"AttributeError: module 'twisted_p2p.core.overlay' has no attribute 'nothing'", done.stderr)

    def test_pickles(self) -> None:
        """What a program has pickled can be read."""
        for module, name in PUBLIC.items():
            found = pickle.loads(f"ctwisted_p2p.{module}\n{name}\n.".encode())  # noqa: S301  # made here
            self.assertIs(found, getattr(twisted_p2p, name))

    def test_program(self) -> None:
        """`python -m` finds them, too."""
        command = [sys.executable, "-m", "twisted_p2p.bans", "--help"]
        self.assertIn(b"--lift", subprocess.run(command, check=True, capture_output=True).stdout)

    def test_no_warnings(self) -> None:
        """Programs whose tests turn warnings into errors can import every module."""
        names = [
            f"twisted_p2p.{'.'.join(path.relative_to(ROOT).with_suffix('').parts)}"
            for path in ROOT.rglob("*.py")
            if not path.name.startswith("__")
        ]
        self.assertGreater(len(names), 100)
        # A module for another system, or for PostgreSQL, may need what is not installed here.
        script = f"""
import importlib
for name in {names!r}:
    try:
        importlib.import_module(name)
    except ModuleNotFoundError as error:
        assert not error.name.startswith("twisted_p2p"), error
"""
        done = subprocess.run([sys.executable, "-W", "error", "-c", script], capture_output=True, check=False)
        self.assertEqual((done.returncode, done.stderr), (0, b""))

    def test_nothing_else(self) -> None:
        """What never was a module is none."""
        self.assertRaises(ModuleNotFoundError, importlib.import_module, "twisted_p2p.nothing")
        self.assertRaises(ModuleNotFoundError, importlib.import_module, "twisted_p2p.archive.nothing")
