"""Emulates the features of Python 3.15 that the project uses, for the Windows Python of `setup`, which is 3.14.

The tests under Wine therefore cover the package's use of Windows, but not these features on Windows.
"""

import _winapi
import ast
import builtins
import mmap
import re
import sys
import typing
from collections.abc import Mapping
from importlib.machinery import SourceFileLoader
from types import ModuleType

LAZY_IMPORT = re.compile(rb"^lazy ([^(#\r\n]*(?:\([^)]*\))?)", re.MULTILINE)
compile_source = SourceFileLoader.source_to_code


class LazyNames(dict):
    """The built-in names of one module. Looking up a lazily imported name runs its import statement."""

    def __init__(self, namespace):
        super().__init__(vars(builtins))
        self.namespace = namespace
        self.statements = {}

    def __missing__(self, name):
        exec(self.statements[name], self.namespace)  # noqa: S102
        return self.namespace[name]


class LazyModule(ModuleType):
    """A module whose lazily imported names are also attributes."""

    def __getattr__(self, name):
        if name not in self.__builtins__.statements:
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        return self.__builtins__[name]


def defer_import(namespace, source):
    """Record an import statement of a module, to be run when one of its names is first used."""
    if not isinstance(namespace["__builtins__"], LazyNames):
        namespace["__builtins__"] = LazyNames(namespace)
        if module := sys.modules.get(namespace["__name__"]):
            module.__class__ = LazyModule
    (statement,) = ast.parse(source).body
    for alias in statement.names:
        statement.names = [alias]
        namespace["__builtins__"].statements[alias.asname or alias.name.partition(".")[0]] = ast.unparse(statement)


def compile_with_lazy_imports(loader, source, *arguments, **options):
    """Compile a module, with a call of `defer_import` in place of each `lazy` statement."""
    source = LAZY_IMPORT.sub(rb'__defer_import__(globals(), """\1""")', source)
    return compile_source(loader, source, *arguments, **options)


class frozendict(Mapping):
    """An immutable, hashable mapping that is no `dict`."""

    __module__ = "builtins"

    def __init__(self, *items, **more):
        self._items = dict(*items, **more)

    def __getitem__(self, key):
        return self._items[key]

    def __iter__(self):
        return iter(self._items)

    def __len__(self):
        return len(self._items)

    def __hash__(self):
        return hash(frozenset(self._items.items()))

    def __repr__(self):
        return f"frozendict({self._items})"


class sentinel:
    """A unique marker."""

    def __init__(self, name):
        self.__name__ = name

    def __repr__(self):
        return self.__name__


class Mapped(mmap.mmap):
    """A mapping that accepts `trackfd`, and ignores it."""

    def __new__(cls, *arguments, trackfd=True, **options):
        return super().__new__(cls, *arguments, **options)


mmap.mmap = Mapped
SourceFileLoader.source_to_code = compile_with_lazy_imports
vars(builtins).update(__defer_import__=defer_import, frozendict=frozendict, sentinel=sentinel)
sys.get_lazy_imports = lambda: "normal"
typing.NoExtraItems = sentinel("NoExtraItems")
del _winapi.CopyFile2  # Wine 8 aborts in this function. Without it, `shutil.copy2` copies by itself.
