"""The keyword arguments that `Node`, `Network` and `AsyncNetwork` share.

To add one: a line in `PeerSettings` with its type and its documentation, and a field in `Settings` with its default and
what checks it. The constructors, `help`, `inspect.signature` and the page of the API have it then.
"""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Callable, Mapping, Sequence
from configparser import ConfigParser
from typing import Any, TypedDict, TypeVar, get_type_hints

import attrs
from twisted.logger import Logger

from twisted_p2p.core.config import LAN, Config
from twisted_p2p.core.directory.facts import write_about
from twisted_p2p.core.groups import is_this_machine
from twisted_p2p.core.hosts import as_address, check_reachable, read_contacts, read_host, read_port
from twisted_p2p.core.wire import History
from twisted_p2p.errors import AccessError, BadAddress, BadNetworkName, DataDirError
from twisted_p2p.store.paths import BadPath, find_data_dir, find_path, unexpanded_path

ALL = "0.0.0.0"  # noqa: S104  # where users ask for it
"""The host that stands for all IPv4 addresses of this machine, where a peer listens."""
_WORDS = ConfigParser.BOOLEAN_STATES

_log = Logger(namespace="p2p")


def read_flag(name: str, value: object) -> bool:
    """Whether something is wanted. A text means what it says, as in a configuration file; none, or an empty one, is no.

    Args:
        name: of the argument.
    Raises:
        TypeError, ValueError: it says neither yes nor no.
    """
    if value is None or value == "":
        return False
    if isinstance(value, str):
        if value.strip().lower() not in _WORDS:
            raise ValueError(f"{name} is True or False, or one of the words {', '.join(_WORDS)}, and not {value!r}.")
        return _WORDS[value.strip().lower()]
    # What a calculation gives may be 0 or 1, or a truth value of numpy's.
    if isinstance(value, list | tuple | dict | set) or value not in (0, 1):
        raise TypeError(f"{name} is True or False, and not {value!r}.")
    return bool(value)


def is_local(interface: str) -> bool:
    """Whether only programs on this machine can reach a peer that listens there."""
    return interface == "localhost" or (interface != "" and is_this_machine(interface))


def check_network(name: object) -> None:
    """Raises BadNetworkName."""
    if not isinstance(name, str) or not re.fullmatch("[!-~]{1,64}", name):
        raise BadNetworkName()


def read_path(name: str, value: object) -> str | None:
    """Return the absolute path, with `~` expanded: a program may change its folder between two starts of a peer.

    Args:
        name: of the argument.
        value: the path as the program gives it; None: there is none.
    Raises:
        TypeError: this is no path.
        DataDirError, AccessError: the path of the data directory, or of another file, is invalid or ambiguous.
    """
    if value is None:
        return None
    if not isinstance(value, str | bytes | os.PathLike):
        raise TypeError(f"{name} is a path, as a text or a Path, and not {value!r}.")
    text = os.fsdecode(value)
    find, error_type = (find_data_dir, DataDirError) if name == "data_dir" else (find_path, AccessError)
    if not text:
        raise error_type(f"{name} is an empty string. Give a path ('.' is the working directory), or None.")
    try:
        path = find(text)
    except BadPath as error:
        raise error_type(f"{name}: {error}") from None
    if path == unexpanded_path(text):
        _log.warn(
            "{name}={text!r} resolves to {path}, where release 1.1.0 kept it, and not to the home folder. This works "
            "only from the current working directory. Give that full path, or stop the peer and move the data.",
            name=name,
            text=text,
            path=path,
        )
    return path


def read_synchronous(value: object) -> str:
    """When to wait for the disk: "FULL", "NORMAL" or "OFF". Raises ValueError."""
    if not isinstance(value, str) or value.upper() not in ("FULL", "NORMAL", "OFF"):
        raise ValueError(f"{value!r} is not one of full, normal and off.")
    return value.upper()


def check_history(value: Any) -> History | None:
    """What a newcomer may ask for. Raises TypeError, ValueError."""
    if value is None:
        return None
    if not isinstance(value, History):
        raise TypeError(f"history is a History, like History(age=3600) or History(count=1000), and not {value!r}.")
    for name, number, kinds in (("age", value.age, (int, float)), ("count", value.count, int)):
        if number is not None and (not isinstance(number, kinds) or isinstance(number, bool) or not number >= 0):
            raise ValueError(f"The {name} of a History is a number from 0 on, and not {number!r}.")
    return value


F = TypeVar("F", bound=Callable[..., None])


class PeerSettings(TypedDict, total=False):
    """The keyword arguments, as a program gives them.

    Attributes:
        advertise: the address at which other peers reach this one, if it is not the one on which it listens, for
            example in a container that listens on "0.0.0.0". It is (host, port) or HOST[:PORT]; the port may be None.
        lan: others on the local network can reach this peer: it listens on all addresses of this machine, and not only
            for programs on it. It tells others the address by which it reaches them, also after that has changed. The
            host "0.0.0.0" means the same.
        trust_lan: with `lan` and without a network key, also accept unknown peers on the LANs to which this machine is
            attached at the start, now and in later runs. By default only the LAN of the first meeting is trusted.
        genesis: this peer may start a new network.
        join: the addresses through which to join after the start, each (host, port) or HOST:PORT. Until the peer has
            joined it refuses newcomers, unless it is a genesis. Without addresses, it is alone until `join_network`.
        network: the name of the network; peers of other networks are refused.
        config: a profile of settings.
        data_dir: the folder in which the peer keeps its key, its log and its list of peers, so that it continues after
            a restart. Without one, it is a new peer at each start, with its log in memory, and the command `p2p` does
            not find it. In this and the other paths, a leading `~` is the home folder.
        synchronous: when to wait for the disk. "FULL": each commit waits, and a power failure loses nothing. "NORMAL":
            a power failure may lose the newest messages, a crash of the process loses nothing. "OFF": a power failure
            may damage the log.
        history: which earlier messages to get, from before this peer joined; they are marked `replayed`.
        plaintext: do not encrypt connections (by default they use TLS 1.3), so that everybody on the way can read them.
            All peers of a network must have the same value.
        network_key_file: a file with the network's key: only peers that have the key are admitted. It may have several
            keys, one per line, of which this peer proves the first. The file must not be readable for everybody.
        allow_file, deny_file: files with one peer id, IP address or address range (192.0.2.0/24) per line. Only peers
            in the allow file are admitted, and those in the deny file never are.
        about: facts about this peer that everybody may know, such as {"nick": "ann"}; see `set_about`.
    """

    advertise: tuple[str, int | None] | str | None
    lan: bool
    trust_lan: bool
    genesis: bool
    join: Sequence[tuple[str, int] | str]
    network: str
    config: Config
    data_dir: str | os.PathLike[str] | None
    synchronous: str
    history: History | None
    plaintext: bool
    network_key_file: str | os.PathLike[str] | None
    allow_file: str | os.PathLike[str] | None
    deny_file: str | os.PathLike[str] | None
    about: Mapping[str, str] | None


def _read_port(value: object) -> int:
    return read_port(value, least=0)


def _read_interface(value: object) -> str:
    """Empty: all interfaces."""
    return "" if value == "" else read_host(value)


def _read_advertise(value: object) -> tuple[str, int | None] | None:
    return None if value is None else as_address(value)


def _read_genesis(value: object) -> bool:
    return read_flag("genesis", value)


def _read_lan(value: object) -> bool:
    return read_flag("lan", value)


def _read_trust_lan(value: object) -> bool:
    return read_flag("trust_lan", value)


def _read_plaintext(value: object) -> bool:
    return read_flag("plaintext", value)


def _read_config(value: object) -> Config:
    if not isinstance(value, Config):
        raise TypeError(
            f"config is a profile, like twisted_p2p.LAN or attrs.evolve(LAN, retention_age=3600), and not {value!r}."
        )
    return value


_PATHS = "data_dir", "network_key_file", "allow_file", "deny_file"


def _check_about(about: Mapping[str, str] | None) -> Mapping[str, str] | None:
    write_about(about)
    return None if about is None else dict(about)


@attrs.frozen(kw_only=True)
class Settings:
    """The same once they were read and checked, with the address to listen on.

    Attributes:
        port: 0 for any free one.
        interface: the address to listen on.
    Raises:
        BadNetworkName, BadAddress: with these nobody could join this peer.
        DataDirError, AccessError: a path is empty, invalid or ambiguous.
        TypeError, ValueError: another one is not what it has to be.
    """

    port: int = attrs.field(default=0, converter=_read_port)
    interface: str = attrs.field(default="127.0.0.1", converter=_read_interface)
    advertise: tuple[str, int | None] | None = attrs.field(default=None, converter=_read_advertise)
    lan: bool = attrs.field(default=False, converter=_read_lan)
    trust_lan: bool = attrs.field(default=False, converter=_read_trust_lan)
    genesis: bool = attrs.field(default=False, converter=_read_genesis)
    join: Sequence[tuple[str, int]] = attrs.field(default=(), converter=read_contacts)
    network: str = "p2p"
    config: Config = attrs.field(default=LAN, converter=_read_config)
    data_dir: str | os.PathLike[str] | None = None
    synchronous: str = attrs.field(default="NORMAL", converter=read_synchronous)
    history: History | None = attrs.field(default=None, converter=check_history)
    plaintext: bool = attrs.field(default=False, converter=_read_plaintext)
    network_key_file: str | os.PathLike[str] | None = None
    allow_file: str | os.PathLike[str] | None = None
    deny_file: str | os.PathLike[str] | None = None
    about: Mapping[str, str] | None = attrs.field(default=None, converter=_check_about)

    @classmethod
    def read(cls, given: PeerSettings, *, interface: str, port: int | str = 0) -> Settings:
        """Read what a program gives to the constructor of a peer, and where that is to listen."""
        for name in given:
            if name not in PeerSettings.__annotations__:
                known = ", ".join(PeerSettings.__annotations__)
                raise TypeError(f"There is an unexpected keyword argument {name!r}. A peer takes {known}.")
        return cls(interface=interface, port=port, **given)

    def __attrs_post_init__(self) -> None:
        for name in _PATHS:
            object.__setattr__(self, name, read_path(name, getattr(self, name)))
        check_network(self.network)
        if self.lan and is_local(self.interface):
            object.__setattr__(self, "interface", ALL)
        if self.finds_address:
            return
        host = self.interface if self.advertise is None else self.advertise[0]
        try:
            check_reachable(host)
        except BadAddress as error:
            raise BadAddress(f"{error} Say with advertise where it is.") from None

    @property
    def finds_address(self) -> bool:
        """Whether the peer finds out by itself at which address others reach it."""
        return self.advertise is None and self.interface in ("", ALL)

    @property
    def discovers(self) -> bool:
        """Whether the peer takes part in LAN discovery."""
        return self.lan or self.finds_address


def takes_settings(init: F) -> F:
    """Spell out the `**settings` of a constructor, for `inspect.signature`, `typing.get_type_hints` and `help`.

    Type checkers read the same from `Unpack[PeerSettings]`. In the docstring it replaces the line on `settings`.
    """
    function: Any = init
    types = get_type_hints(PeerSettings)
    defaults = {field.name: field.default for field in attrs.fields(Settings)}
    signature = inspect.signature(init)
    parameters = [one for one in signature.parameters.values() if one.kind is not one.VAR_KEYWORD]
    for name, kind in types.items():
        parameters.append(
            inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=defaults[name], annotation=kind)
        )
    function.__signature__ = signature.replace(parameters=parameters)
    function.__annotations__ = {name: kind for name, kind in init.__annotations__.items() if name != "settings"} | types
    if init.__doc__ and PeerSettings.__doc__:  # python -OO drops them
        listed = inspect.cleandoc(PeerSettings.__doc__).partition("Attributes:\n")[2]
        function.__doc__ = re.sub(r"(?m)^    settings: .*", lambda _: listed, inspect.cleandoc(init.__doc__))
    return init
