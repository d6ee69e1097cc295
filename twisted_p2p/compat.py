"""Keeps the module paths and names of earlier releases working.

Programs, pickles and installed scripts refer to modules and classes by the names that they had at the time.
`MOVED_MODULES` and `RENAMED` map those names to the current ones, and `install` adds an import hook that applies both
tables. Add an entry whenever you rename or move something, and never reuse an old module path: the hook takes
precedence over the file system.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Any

_PREFIX = "twisted_p2p."


def install() -> None:
    """Add the import hook. It must come first, or Python would load a second copy of a module in a moved package."""
    sys.meta_path.insert(0, _Finder)


def current_path(path: str) -> str:
    """Return the current path of a module. Both paths are relative to `twisted_p2p`."""
    package, dot, rest = path.partition(".")
    if path not in MOVED_MODULES and package in MOVED_MODULES:
        path = MOVED_MODULES[package] + dot + rest
    return MOVED_MODULES.get(path, path)


class _Finder:
    """Redirects old module paths, and adds the old names to the modules that had them."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None = None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not name.startswith(_PREFIX):
            return None
        relative = name.removeprefix(_PREFIX)
        if (current := current_path(relative)) != relative:
            return ModuleSpec(name, _RedirectLoader(_PREFIX + current))
        if relative not in RENAMED and relative not in _PACKAGES_WITH_MOVED_MODULES:
            return None
        for finder in sys.meta_path:
            if finder is _Finder or not hasattr(finder, "find_spec"):
                continue
            if spec := finder.find_spec(name, path, target):
                spec.loader = _AliasLoader(spec.loader)
                return spec
        return None


class _RedirectLoader(Loader):
    """Loads a moved module under its old path, as the same module object."""

    def __init__(self, name: str) -> None:
        self._name = name

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(self._name)

    def get_code(self, name: str) -> CodeType | None:
        """Return the module's code, which `python -m` runs."""
        loader: Any = importlib.import_module(self._name).__loader__
        code: CodeType | None = loader.get_code(self._name)
        return code


class _AliasLoader(Loader):
    """Loads a module with its regular loader, and then adds its old names."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        _add_aliases(module)


def _add_aliases(module: ModuleType) -> None:
    """Make a module and its classes accept their old names. Module-level names are resolved on first use."""
    path = module.__name__.removeprefix(_PREFIX)
    renamed = dict(entry.split("=") for entry in RENAMED.get(path, "").split())

    def resolve(name: str) -> object:
        if name in renamed:
            defining_module, _, current = renamed[name].rpartition(":")
            return getattr(importlib.import_module(_PREFIX + (defining_module or path)), current)
        if f"{path}.{name}" in MOVED_MODULES:
            return importlib.import_module(f"{module.__name__}.{name}")
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

    vars(module)["__getattr__"] = resolve
    for old, current in renamed.items():
        class_name, dot, member = old.partition(".")
        if dot:
            setattr(getattr(module, class_name), member, _MemberAlias(current))


class _MemberAlias:
    """A descriptor that forwards the old name of a method or attribute to the current one."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> object:
        return getattr(owner if instance is None else instance, self._name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._name, value)


MOVED_MODULES: dict[str, str] = {
    "accessfiles": "store.accessfiles",
    "aio": "networks.asyncnetwork",
    "answerers": "networks.threadcaller",
    "archive": "nodes.archive",
    "arguments": "nodes.arguments",
    "athome": "run.natstatus",
    "awaiting": "networks.awaiting",
    "backlog": "nodes.backlog",
    "bans": "cli.bans",
    "blocking": "networks.network",
    "catchingup": "nodes.catchingup",
    "children": "net.children",
    "cli.tasks": "cli.subcommands",
    "console": "run.console",
    "contacts": "nodes.contacts",
    "core.absence": "core.downtime",
    "core.access": "core.links.access",
    "core.antientropy": "core.broadcast.antientropy",
    "core.arrivals": "core.links.arrivals",
    "core.belonging": "core.joinstate",
    "core.broadcast.bringers": "core.broadcast.sources",
    "core.broadcast.lateness": "core.broadcast.grafttimeout",
    "core.broadcast.speakers": "core.broadcast.streamlimits",
    "core.catchup": "core.broadcast.catchup",
    "core.conduct": "core.links.penalties",
    "core.detection": "core.overlay.detection",
    "core.dials": "core.links.dials",
    "core.digest": "core.directory.digest",
    "core.direct.letters": "core.direct.relayed",
    "core.direct.outlets": "core.direct.sendqueues",
    "core.directory.introduction": "core.directory.ownmetadata",
    "core.directory.rations": "core.directory.ratelimits",
    "core.directory.standing": "core.directory.reachability",
    "core.directory.whereabouts": "core.directory.livepeers",
    "core.draw": "core.directory.draw",
    "core.early": "core.broadcast.early",
    "core.flood": "core.overlay.flood",
    "core.join": "core.overlay.join",
    "core.link": "core.links.link",
    "core.links.conduct": "core.links.penalties",
    "core.links.hints": "core.links.seeds",
    "core.links.pace": "core.links.throttle",
    "core.lives": "core.restart",
    "core.membership": "core.directory.membership",
    "core.overlay.appointments": "core.overlay.scheduledpunch",
    "core.overlay.betweenhomes": "core.overlay.directlinks",
    "core.overlay.doorkeeper": "core.overlay.relayserver",
    "core.overlay.guests": "core.overlay.relayslots",
    "core.overlay.meeting": "core.overlay.merge",
    "core.pace": "core.links.throttle",
    "core.positions": "core.broadcast.positions",
    "core.promises": "core.broadcast.promises",
    "core.ranges": "core.directory.ranges",
    "core.runs": "store.log.runs",
    "core.serving": "core.broadcast.serving",
    "core.shares": "store.log.shares",
    "core.shuffle": "core.overlay.shuffle",
    "core.speakers": "core.broadcast.streamlimits",
    "core.streamlog": "store.log.streamlog",
    "core.tree": "core.broadcast.tree",
    "courier": "networks.loopcaller",
    "descriptors": "store.descriptors",
    "direct": "nodes.direct",
    "ending": "networks.ending",
    "events": "run.eventswriter",
    "eventsfile": "run.eventsfile",
    "facts": "core.directory.facts",
    "files": "nodes.files",
    "identity": "store.identity",
    "inquiries": "nodes.inquiries",
    "interfaces": "core.interfaces",
    "joining": "networks.joining",
    "jsonvalues": "nodes.jsonvalues",
    "listeners": "nodes.listeners",
    "messages": "nodes.messages",
    "net.kept": "net.storage",
    "net.misses": "net.dialerrors",
    "net.nearby": "net.landiscovery",
    "net.place": "net.listenaddress",
    "net.stranger": "net.wrongprotocol",
    "net.surroundings": "net.discovery",
    "networkkeys": "store.networkkeys",
    "networks.commands": "networks.control",
    "node": "nodes.node",
    "nodes.archive.census": "nodes.archive.peertable",
    "nodes.archive.mending": "nodes.archive.backfill",
    "nodes.files.asking": "nodes.pull.budget",
    "nodes.files.taking": "nodes.files.piecerequests",
    "nodes.files.words": "nodes.files.progress",
    "nodes.outline": "nodes.topology",
    "nodes.search": "nodes.bootstrap",
    "nodethread": "networks.nodethread",
    "operate": "web",
    "operate.answers": "web.answers",
    "operate.api": "web.api",
    "operate.archive": "run.archive",
    "operate.bar": "cli.progressbar",
    "operate.carrying": "cli.files",
    "operate.client": "cli.client",
    "operate.command": "cli.command",
    "operate.control": "web.control",
    "operate.doctor": "web.monitor.doctor",
    "operate.figures": "web.monitor.figures",
    "operate.files": "web.files",
    "operate.findings": "web.monitor.findings",
    "operate.guard": "web.guard",
    "operate.interrupts": "run.interrupts",
    "operate.letterbox": "web.monitor.inbox",
    "operate.map": "web.monitor.map",
    "operate.metrics": "web.metrics",
    "operate.names": "nodes.names",
    "operate.overview": "web.monitor.overview",
    "operate.owner": "web.owner",
    "operate.places": "web.running",
    "operate.rates": "web.monitor.vitals",
    "operate.receipts": "web.receipts",
    "operate.run": "run.foreground",
    "operate.saying": "web.messages",
    "operate.show": "cli.show",
    "operate.site": "web.server",
    "operate.stream": "web.stream",
    "operate.streams": "cli.streams",
    "operate.tasks": "cli.subcommands",
    "operate.trial": "cli.tryjoin",
    "operate.vitals": "web.monitor.vitals",
    "operate.web": "web.page",
    "options": "run.options",
    "optionwords": "run.optionhints",
    "outbox": "nodes.outbox",
    "outline": "nodes.topology",
    "publishing": "networks.publishing",
    "reader": "nodes.reader",
    "run.athome": "run.natstatus",
    "shell": "core.shell",
    "signals": "run.signals",
    "sim.homes": "sim.natscenarios",
    "standardlog": "networks.standardlog",
    "stdin": "run.stdin",
    "store.checkpoints": "store.log.checkpoints",
    "store.database": "store.log.database",
    "store.expiry": "store.log.expiry",
    "store.here": "store.localpeers",
    "store.holdings": "store.log.holdings",
    "store.keptdatabase": "store.sidedatabase",
    "store.keptentries": "store.dictionarydb",
    "store.keptoffers": "store.sharedfilesdb",
    "store.keptsalvage": "store.dbsalvage",
    "store.life": "store.log.cleanshutdown",
    "store.log.clearing": "store.log.compaction",
    "store.log.late": "store.log.unindexed",
    "store.log.life": "store.log.cleanshutdown",
    "store.log.mending": "store.log.repair",
    "store.log.said": "store.log.uncommitted",
    "store.log.taken": "store.log.droppedranges",
    "store.lookup": "store.log.lookup",
    "store.newest": "store.log.newest",
    "store.runs": "store.log.runs",
    "store.salvage": "store.log.salvage",
    "store.shares": "store.log.shares",
    "store.sqlitelog": "store.log.sqlitelog",
    "store.streamlog": "store.log.streamlog",
    "store.taken": "store.log.droppedranges",
    "subscriptions": "nodes.callbacks",
    "supervisor": "run.process",
    "tap": "run.process",
    "textinput": "store.textinput",
    "waiters": "nodes.waiters",
    "web.monitor.letterbox": "web.monitor.inbox",
    "wording": "nodes.wording",
}
"""Old module path -> current path. The value is always the final path, because `python -m` cannot follow a chain."""

_PACKAGES_WITH_MOVED_MODULES = {path.rpartition(".")[0] for path in MOVED_MODULES}

RENAMED: dict[str, str] = {
    "nodes.archive.asking": "BadArchive=nodes.archive.selection:BadArchive",
    "nodes.archive.pages": "FILLING=nodes.wireerrors:ARCHIVE_FILLING WRONG=nodes.wireerrors:ARCHIVE_BAD_REQUEST",
    "nodes.callbacks": "NOBODY=nodes.wireerrors:NO_HANDLER",
    "nodes.dictionary.answering": "BUSY=nodes.wireerrors:DICTIONARY_BUSY FULL=nodes.wireerrors:DICTIONARY_FULL",
    "nodes.dictionary.comparing": "check_progress=nodes.dictionary.exchange:check_progress",
    "nodes.files.serving": "BUSY=nodes.wireerrors:FILE_SERVER_BUSY NOT_HELD=nodes.wireerrors:FILE_NOT_HELD",
    "store.log.opening": "catch_up=_catch_up",
    "web.page": "CONNECTIONS_MAX=web.connections:CONNECTIONS_MAX",
}
"""Current module path -> the renamed names of that module, separated by spaces.

An entry is `Old=New`, `Old=other.module:New` for a name that moved, or `Class.old=new` for a member of a class.
"""
