"""A peer-to-peer network on Twisted: each broadcast reaches every peer exactly once, in the order of its sender.

`Network` is for plain programs, `AsyncNetwork` for asyncio, `Node` for Twisted. `p2p run` needs no code.
"""

from __future__ import annotations

import importlib
import sys
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import TYPE_CHECKING, Any

from twisted_p2p import supported

supported.check()

from twisted_p2p.networks import (  # noqa: E402  # nothing else may be loaded where that fails
    ending as ending,  # what is registered to run at the end of the process before it runs after it
)

if TYPE_CHECKING:
    from twisted_p2p.core.actions import Banned, Changed, Fork, Gap, Kind, Reason, Receipt
    from twisted_p2p.core.config import LAN, TEST, WAN, Config
    from twisted_p2p.core.wire import History
    from twisted_p2p.errors import (
        AccessError,
        AskError,
        BadAddress,
        BadNetworkName,
        CannotListen,
        DataDirError,
        DictionaryFull,
        FileError,
        JoinError,
        KeyLocked,
        LogError,
        MessageTooBig,
        NoAnswer,
        NotCaughtUp,
        NotJSON,
        NotRunning,
        P2PError,
        PeerAway,
        PeerLost,
        UnknownMessage,
        WrongThread,
    )
    from twisted_p2p.networks.asyncnetwork import AsyncNetwork
    from twisted_p2p.networks.dictionaries import AsyncDictionary, Dictionary
    from twisted_p2p.networks.network import Network
    from twisted_p2p.nodes.archive.newcomer import HistoryProgress, HistoryReader
    from twisted_p2p.nodes.dictionary.changes import Change
    from twisted_p2p.nodes.dictionary.mapping import NodeDictionary
    from twisted_p2p.nodes.direct import Direct
    from twisted_p2p.nodes.files.words import FileAbsent, Progress
    from twisted_p2p.nodes.messages import Message
    from twisted_p2p.nodes.node import Node
    from twisted_p2p.nodes.reader import MessageReader

__all__ = [
    "LAN",
    "TEST",
    "WAN",
    "AccessError",
    "AskError",
    "AsyncDictionary",
    "AsyncNetwork",
    "BadAddress",
    "BadNetworkName",
    "Banned",
    "CannotListen",
    "Change",
    "Changed",
    "Config",
    "DataDirError",
    "Dictionary",
    "DictionaryFull",
    "Direct",
    "FileAbsent",
    "FileError",
    "Fork",
    "Gap",
    "History",
    "HistoryProgress",
    "HistoryReader",
    "JoinError",
    "KeyLocked",
    "Kind",
    "LogError",
    "Message",
    "MessageReader",
    "MessageTooBig",
    "Network",
    "NoAnswer",
    "Node",
    "NodeDictionary",
    "NotCaughtUp",
    "NotJSON",
    "NotRunning",
    "P2PError",
    "PeerAway",
    "PeerLost",
    "Progress",
    "Reason",
    "Receipt",
    "UnknownMessage",
    "WrongThread",
]

# Each name is loaded when it is first asked for: all together take half a second, which the command `p2p` has not.
_HOMES = {
    "HistoryProgress": "nodes.archive.newcomer",
    "HistoryReader": "nodes.archive.newcomer",
    "AsyncDictionary": "networks.dictionaries",
    "Dictionary": "networks.dictionaries",
    "NodeDictionary": "nodes.dictionary.mapping",
    "AsyncNetwork": "networks.asyncnetwork",
    "Network": "networks.network",
    "Banned": "core.actions",
    "Changed": "core.actions",
    "Fork": "core.actions",
    "Gap": "core.actions",
    "Kind": "core.actions",
    "Reason": "core.actions",
    "Receipt": "core.actions",
    "LAN": "core.config",
    "TEST": "core.config",
    "WAN": "core.config",
    "Config": "core.config",
    "History": "core.wire",
    "Change": "nodes.dictionary.changes",
    "Direct": "nodes.direct",
    "FileAbsent": "nodes.files.words",
    "Progress": "nodes.files.words",
    "Message": "nodes.messages",
    "Node": "nodes.node",
    "MessageReader": "nodes.reader",
}
"""The modules of public names; those that are not listed are errors."""


_ROOMS = {
    "cli": "bans operate.client operate.command operate.show operate.streams operate.tasks",
    "core": "interfaces shell",
    "core.directory": "facts",
    "net": "children",
    "networks": "awaiting ending joining nodethread publishing standardlog",
    "nodes": (
        "archive arguments backlog catchingup contacts direct files inquiries jsonvalues listeners messages "
        "node operate.names outbox outline reader waiters wording"
    ),
    "run": "athome console eventsfile operate.archive operate.interrupts options signals stdin",
    "store": "accessfiles descriptors identity networkkeys textinput",
    "store.log": (
        "store.checkpoints store.database store.expiry store.holdings store.life store.lookup store.newest "
        "store.runs store.salvage store.shares store.sqlitelog store.streamlog store.taken"
    ),
    "web": (
        "operate.answers operate.api operate.control operate.files operate.guard operate.metrics "
        "operate.owner operate.receipts operate.stream"
    ),
    "web.monitor": (
        "operate.doctor operate.figures operate.findings operate.letterbox operate.map operate.overview operate.vitals"
    ),
}
_MOVED = {old: f"{room}.{old.rpartition('.')[2]}" for room, names in _ROOMS.items() for old in names.split()} | {
    "aio": "networks.asyncnetwork",
    "answerers": "networks.threadcaller",
    "blocking": "networks.network",
    "courier": "networks.loopcaller",
    "events": "run.eventswriter",
    "operate": "web",
    "operate.bar": "cli.progressbar",
    "operate.carrying": "cli.files",
    "operate.places": "web.running",
    "operate.rates": "web.monitor.vitals",
    "operate.run": "run.foreground",
    "operate.saying": "web.messages",
    "operate.site": "web.server",
    "operate.trial": "cli.tryjoin",
    "operate.web": "web.page",
    "optionwords": "run.optionhints",
    "subscriptions": "nodes.callbacks",
    "supervisor": "run.process",
    "tap": "run.process",
}
"""Where modules are that were elsewhere in 0.1: programs, pickles and installed scripts name them as they were."""


class _Moved(Loader):
    """Finds a module by the path that it had."""

    def __init__(self, path: str) -> None:
        self._path = path

    @classmethod
    def find_spec(cls, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Asked before Python looks into the folders, where it would make a second module of the same file."""
        package, _, old = name.partition(".")
        first, dot, rest = old.partition(".")
        if package != __name__ or not (old in _MOVED or first in _MOVED):
            return None
        return ModuleSpec(name, cls(f"{package}.{_MOVED.get(old) or _MOVED[first] + dot + rest}"))

    def create_module(self, spec: ModuleSpec) -> None:
        """Python makes one, and `exec_module` puts the right one in its place."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(self._path)

    def get_code(self, name: str) -> CodeType | None:
        """For `python -m`."""
        loader: Any = importlib.import_module(self._path).__loader__
        code: CodeType | None = loader.get_code(self._path)
        return code


sys.meta_path.insert(0, _Moved)


def __getattr__(name: str) -> object:
    """A public name, or a module of ours."""
    if name.startswith("_"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if name in __all__:
        home = importlib.import_module(f"{__name__}.{_HOMES.get(name, 'errors')}")
        found: object = getattr(home, name)
        globals()[name] = found
        return found
    module = f"{__name__}.{name}"
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError as error:
        if error.name != module:
            raise
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
