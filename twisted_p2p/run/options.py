"""The options of `p2p run`, `twistd -n p2p` and `twist p2p`. `process.py` makes a peer of them."""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any, NoReturn

from twisted.python import usage

from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.facts import write_about
from twisted_p2p.core.hosts import PORT, check_reachable, read_address, read_host, read_port
from twisted_p2p.core.invitation import is_invitation, read_invitation
from twisted_p2p.core.wire import History
from twisted_p2p.errors import BadAddress
from twisted_p2p.nodes.version import installed_version
from twisted_p2p.nodes.wording import readable
from twisted_p2p.run.datadirchoice import choose_data_dir
from twisted_p2p.run.eventswriter import STDOUT
from twisted_p2p.run.logstream import redirect_parent_log
from twisted_p2p.run.optionhints import Known, check_words
from twisted_p2p.run.pasting import read_join
from twisted_p2p.run.redaction import is_credential, redact
from twisted_p2p.settings import ALL, check_network, is_local, read_synchronous
from twisted_p2p.store.holder import holder_of
from twisted_p2p.store.paths import find_data_dir, full_path
from twisted_p2p.store.textinput import as_typed
from twisted_p2p.web.guard import read_origin

GENESIS = ("127.0.0.1", PORT)
NETWORK = "p2p"
_SECONDS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}
_UNITS = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30}
_SIZE = re.compile(r"([0-9]+) ?([KMG])(?:I?B)?")
_SIZE_LEAST, _SIZE_MOST = 1 << 20, 1000 << 30
_RATE_LEAST = 1 << 14
ACCESS = ("network-key-file", "allow", "deny")
"""Options with files that are read again on `p2p reload`."""
ONCE = (*ACCESS, "events", "web-token-file", "web-folder")
"""Options that may be given only once. Of two such options, twistd would silently ignore the first."""
_PIDFILE = "twistd.pid"  # twistd's own default


def _number(text: str) -> int:
    """A number of up to nine digits; -1 for anything else."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 9 else -1


class Options(usage.Options):
    """The options of `p2p run`. Nothing is opened or started here."""

    role = ""
    """Names the default data directory in place of the port, as for an archive; "" for an ordinary peer."""

    longdesc = (
        "Runs a peer. It joins those that run on this machine, and with --lan those near it. The first one begins. "
        "Each line that is typed or piped in is broadcast, and all other peers show it."
    )
    optFlags = [
        ["genesis", "g", "Start a network without looking for other peers."],
        ["lan", None, "Let others on the local network reach this peer, and not only programs on this machine."],
        ["trust-lan", None, "With --lan and no network key: also accept unknown peers on the current LAN from now on."],
        ["plaintext", None, "Do not encrypt: everybody on the way reads all. All peers need this option, or none."],
        ["map-port", None, "At home, ask the router to let others connect to this peer."],
        ["ephemeral", None, "Keep nothing on disk: a new peer at each start."],
        ["no-console", None, "Do not read lines from standard input, nor show messages."],
    ]
    optParameters = [
        ["port", "p", None, "Port to listen on, 0 for any free one. [default: 5050 with --genesis, else 0]"],
        ["interface", None, "127.0.0.1", "Address of this machine to listen on."],
        ["advertise", None, None, "HOST[:PORT] under which others reach this peer. [default: as --interface]"],
        ["network", None, NETWORK, "The network's name; peers of other networks are refused."],
        [
            "max-known",
            None,
            "0",
            "Know a sample of so many other peers; 0: everybody. All peers need this option, or none.",
        ],
        [
            "data-dir",
            None,
            None,
            "DIR for key, log and list of peers. "
            "[default: $P2P_DATA_DIR, else one for the network and the port; with port 0: --ephemeral]",
        ],
        [
            "synchronous",
            None,
            "normal",
            "When to wait for the disk: full, normal or off; see docs/internals/storage.md.",
        ],
        ["retention", None, "256M", "SIZE of the messages to keep at most for peers that were away, like 16M or 2G."],
        [
            "relay-rate",
            None,
            str(LAN.relay_rate),
            "Bytes a second to carry between others that nobody can dial, like 500K or 4M; 0: as many as they send.",
        ],
        [
            "history",
            None,
            None,
            "As a newcomer, get what was broadcast before: in the last 90s, 5m, 1h or 2d, the newest 1000, or all.",
        ],
        [
            "network-key-file",
            None,
            None,
            "FILE with the network's key: only peers with it may join. More keys, one a line, are accepted, too.",
        ],
        [
            "allow",
            None,
            None,
            "FILE with the peers that alone may link with this one: an id, IP address or range a line.",
        ],
        ["deny", None, None, "FILE with peers that may not, written likewise. p2p reload reads all three files again."],
        ["events", None, None, "FILE to which events are appended, as JSON, one a line; - is standard output."],
        ["web", None, None, "[HOST:]PORT at which a web page shows the network. [default: none; HOST: 127.0.0.1]"],
        [
            "web-token-file",
            None,
            None,
            "FILE with a token that the page needs. [default: where others than this machine reach it, a new one]",
        ],
        ["web-folder", None, None, "DIR with web pages of your own, which --web serves at /own/."],
    ]
    compData = usage.Completions(
        optActions={name: usage.CompleteFiles() for name in ("events", "web-token-file", *ACCESS)}
        | {name: usage.CompleteDirs() for name in ("data-dir", "web-folder")}
    )

    def __init__(self) -> None:
        usage.Options.__init__(self)
        self["join"] = []
        self["about"] = {}
        self["invitation"] = None
        self["web-origin"] = []
        self.warnings: list[str] = []
        """Describes options that are accepted, but may not do what the user expects."""
        self._given: Collection[str] = ()
        """The names of the options on the command line."""

    def opt_begin(self) -> None:
        """Alias of --genesis."""
        self["genesis"] = 1

    def opt_join(self, text: str) -> None:
        """HOST:PORT of any peer to join, or - to paste an invitation. May be repeated. [default: whoever is near]"""
        with _usage("--join"):
            text = read_join(text)
            if is_invitation(text):
                invitation, earlier = read_invitation(text), read_invitation(self["invitation"] or text)
                if (invitation.network, invitation.key) != (earlier.network, earlier.key):
                    raise ValueError("the invitations have different networks or keys: give one of them.")
                self["join"] += invitation.addresses
                self["invitation"] = text
            else:
                self["join"].append(read_address(text))

    def opt_web_origin(self, text: str) -> None:
        """Another site, like http://localhost:3000, whose pages may use the API of --web. May be repeated."""
        with _usage("--web-origin"):
            self["web-origin"].append(read_origin(text))

    def opt_about(self, text: str) -> None:
        """NAME=TEXT that all peers may know of this one, as nick=ann, by which it is called. May be repeated."""
        with contextlib.suppress(UnicodeDecodeError):
            # `write_about` refuses text that is not in UTF-8.
            text = as_typed(text)
        name, equals, value = text.partition("=")
        if not (name and equals):
            raise usage.UsageError(f"--about: {readable(text)!r} is not written NAME=TEXT, as nick=ann.")
        self["about"][name] = value
        with _usage("--about"):
            write_about(self["about"])

    def opt_version(self) -> NoReturn:
        """Display the version of twisted_p2p and exit."""
        print("twisted_p2p version:", installed_version())
        sys.exit(0)

    def parseOptions(self, options: list[str] | None = None) -> None:
        """Parse the options. If twistd or twist runs this and there is a mistake, print one line, and exit with 1.

        By themselves these programs would print all options before the mistake, and twist would exit with 64.
        """
        words = sys.argv[1:] if options is None else options
        try:
            if "--_shell-completion" not in words[-2:]:
                self._given = check_words(words, self._known, ONCE)
            usage.Options.parseOptions(self, words)
        except usage.UsageError as error:
            message = redact(str(error), words)
        else:
            for warning in self.warnings:
                print(f"p2p: warning: {readable(warning)}", file=sys.stderr)
            return
        # Raised outside the handler, so that the original error is not kept as its context.
        if self.parent is None:
            raise usage.UsageError(message)
        program = os.path.basename(sys.argv[0])
        sys.exit(f"{program} p2p: {message} (Options: {program} p2p --help)")

    @property
    def _known(self) -> Known:
        return Known.of(self.longOpt, self.shortOpt)

    def parseArgs(self, *arguments: str) -> None:
        if arguments:
            meant = self._known.meant_by(arguments[0])
            raise usage.UsageError(f"{readable(arguments[0])!r} is not expected: there are only options.{meant}")

    def postOptions(self) -> None:
        with _usage("--port"):
            default = PORT if self["genesis"] else 0
            self["port"] = default if self["port"] is None else read_port(self["port"], least=0)
        with _usage("--network"):
            if self["invitation"] is not None and self["network"] == NETWORK:
                self["network"] = read_invitation(self["invitation"]).network
            _reject_secret(self["network"])
            check_network(self["network"])
        with _usage("--max-known"):
            self["max-known"] = _parse_max_known(self["max-known"])
        self._check_addresses()
        with _usage("--synchronous"):
            self["synchronous"] = read_synchronous(self["synchronous"])
        self._warn_of_ambiguous_units()
        with _usage("--retention"):
            self["retention"] = parse_size(self["retention"])
        with _usage("--relay-rate"):
            self["relay-rate"] = parse_rate(self["relay-rate"])
        with _usage("--history"):
            self["history"] = None if self["history"] is None else parse_history(self["history"])
        self._choose_data_dir()
        if self["data-dir"] is None and "synchronous" in self._given:
            self.warnings.append("--synchronous has no effect, because this peer stores nothing: add --data-dir DIR.")
        with _usage("--web"):
            self["web"] = None if self["web"] is None else _parse_web(self["web"])
        for name in ("web-token-file", "web-folder", "web-origin"):
            if self[name] and self["web"] is None:
                raise usage.UsageError(f"--{name} needs --web, which says where the page is.")
        for name in ("events", "web-token-file", "web-folder", *ACCESS):
            if self[name] is not None and (name, self[name]) != ("events", STDOUT):
                self[name] = _parse_path(name, self[name])
        if self.parent is not None:
            self._tell_parent(self.parent)

    def _choose_data_dir(self) -> None:
        """Set the option `data-dir` to a full path, or to None if the peer keeps nothing on disk."""
        if self["data-dir"] is not None:
            if self["ephemeral"]:
                raise usage.UsageError("--data-dir and --ephemeral contradict each other: give one of them.")
            self["data-dir"] = _parse_path("data-dir", self["data-dir"])
        elif not self["ephemeral"]:
            self["data-dir"] = choose_data_dir(self["network"], self.role or self["port"], self.warnings.append)

    def _warn_of_ambiguous_units(self) -> None:
        """Warn of units that are read as bytes, but usually mean minutes or bits."""
        retention = self["retention"].strip()
        if retention.endswith("m"):
            self.warnings.append(
                f"--retention {retention} is read as a size in MiB, not as minutes. Write {retention.upper()}."
            )
        for name in ("retention", "relay-rate"):
            if re.search("[KMG]i?b", self[name]):
                self.warnings.append(f"--{name} {self[name]} is read as bytes, not as bits. Write B instead of b.")

    def _check_addresses(self) -> None:
        with _usage("--interface"):
            self["interface"] = read_host(self["interface"])
        with _usage("--advertise"):
            if self["advertise"] is not None:
                self["advertise"] = read_address(self["advertise"], port_needed=False)
        if self["lan"] and is_local(self["interface"]):
            if "interface" in self._given:
                self.warnings.append(
                    f"--lan overrides --interface {self['interface']}: this peer listens on all addresses. "
                    "Omit --lan to accept only local connections."
                )
            self["interface"] = ALL
        if self["advertise"] is None and self["interface"] == ALL:
            return
        option, host = "--interface", self["interface"]
        if self["advertise"] is not None:
            option, host = "--advertise", self["advertise"][0]
        try:
            check_reachable(host)
        except BadAddress as error:
            raise usage.UsageError(f"{option}: {error} Add --advertise HOST[:PORT] with one.") from None

    @property
    def is_daemon(self) -> bool:
        """Whether twistd will detach the process from its terminal."""
        parent = self.parent
        return parent is not None and "nodaemon" in parent and not (parent["nodaemon"] or parent["debug"])

    def _tell_parent(self, parent: dict[str, Any]) -> None:
        """Adapt those of twistd's own options that the user has not set."""
        is_ours = bool(self["port"]) or parent.get("pidfile") != _PIDFILE
        if parent.get("pidfile") == _PIDFILE:
            # With one name for all, a second peer in this folder would not start.
            parent["pidfile"] = f"twistd-p2p-{self['port']}.pid" if self.is_daemon else ""
        # All peers with port 0 have the same default name, so such a file may belong to another peer that is running.
        if self.is_daemon and is_ours and parent.get("pidfile") and self["data-dir"]:
            _remove_stale(Path(parent["pidfile"]), Path(self["data-dir"]))
        if not self.is_daemon:
            redirect_parent_log(parent, use_stderr=self["events"] == STDOUT)
        elif self["events"] == STDOUT:
            raise usage.UsageError("--events -: a daemon has no standard output; use twistd -n, or a file.")


def _remove_stale(pid_file: Path, data_dir: Path) -> None:
    """Remove the pid file of a peer that was killed.

    twistd does not start while there is a process with the number in the file. After a power cut, this may be any other
    program. The lock of the data directory says whether the peer is running, because it ends with its process.
    """
    if pid_file.exists() and not holder_of(data_dir):
        with contextlib.suppress(OSError):
            pid_file.unlink()


@contextlib.contextmanager
def _usage(option: str) -> Iterator[None]:
    """Turn a ValueError into a UsageError that names the option."""
    try:
        yield
    except ValueError as error:
        raise usage.UsageError(f"{option}: {error}") from None


def _parse_path(option: str, text: str) -> str:
    # twistd may change its working directory before the file is opened.
    with _usage(f"--{option}"):
        _reject_secret(text)
        return find_data_dir(text) if option == "data-dir" else full_path(text)


def _reject_secret(text: str) -> None:
    """Raise ValueError for a secret that is given as a name or path, which logs and later errors would show."""
    if is_credential(text):
        raise ValueError("the value is an invitation or a URL with a password. An invitation belongs after --join.")


def _parse_web(text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not port.isdigit() and text.strip(":"):
        raise ValueError(f"{readable(text)!r} has no port: write {readable(text).rstrip(':')}:8080, or only the port.")
    return (read_host(host) if colon else GENESIS[0]), read_port(port, least=0)


def _parse_max_known(text: str) -> int:
    least = 2 * LAN.active_max
    if not (_number(text) == 0 or least <= _number(text) <= LAN.max_peers):
        raise ValueError(f"{readable(text)!r} is neither 0 nor a number from {least} to {LAN.max_peers}.")
    return int(text)


def parse_size(text: str) -> int:
    """Read 16M or 2G, also as 16 MB or 2 GiB; the number of bytes. Raises ValueError."""
    found = _SIZE.fullmatch(text.strip().upper())
    size = _number(found[1]) * _UNITS[found[2]] if found is not None else -1
    if not _SIZE_LEAST <= size <= _SIZE_MOST:
        raise ValueError(f"{readable(text)!r} is no size from 1M to 1000G: write it like 16M or 2G.")
    return size


def parse_rate(text: str) -> int:
    """Read 500K or 4M, also as 4 MB/s, or a plain number; bytes a second, 0 for any number. Raises ValueError."""
    plain = text.strip().upper().removesuffix("/S")
    found = _SIZE.fullmatch(plain)
    rate = _number(plain) if found is None else _number(found[1]) * _UNITS[found[2]]
    if rate and not _RATE_LEAST <= rate <= _SIZE_MOST:
        raise ValueError(f"{readable(text)!r} is neither 0 nor a rate from 16K on: write it like 500K or 4M.")
    return rate


def parse_history(text: str) -> History:
    """Read 90s, 5m, 1h, 2d, a number of bundles, or all. Raises ValueError."""
    if text == "all":
        return History()
    number, unit = (text[:-1], text[-1:]) if text[-1:] in _SECONDS else (text, "")
    if _number(number) < 0:
        raise ValueError(f"{readable(text)!r} is neither a time like 90s, 5m, 1h or 2d, nor a number, nor all.")
    return History(age=float(int(number) * _SECONDS[unit])) if unit else History(count=int(number))
