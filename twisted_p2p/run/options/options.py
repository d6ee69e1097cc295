"""The options of `p2p run`, `twistd -n p2p` and `twist p2p`. `twistd_service.py` builds a peer from them."""

import contextlib
import os
import re
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any, NoReturn

import attrs
from twisted.python import usage

from twisted_p2p.core.address_parsing import (
    PORT,
    check_reachable,
    read_address,
    read_ports,
    read_seed_text,
    summarise_ranges,
)
from twisted_p2p.core.config import LAN, METERED, WAN, WORKERS, Config
from twisted_p2p.core.directory.metadata import write_about
from twisted_p2p.core.invitation import Invitation, Ticket, TicketKind, is_invitation, read_invitation
from twisted_p2p.core.proxy_url import read_proxy
from twisted_p2p.errors import BadAddress, DataDirError
from twisted_p2p.nodes.argument_checks import read_rate
from twisted_p2p.nodes.package_version import installed_version
from twisted_p2p.nodes.user_text import sanitise_text
from twisted_p2p.run.datadir_choice import DATA_DIR_VARIABLE, choose_data_dir
from twisted_p2p.run.events_writer import STDOUT
from twisted_p2p.run.invitation_input import read_join
from twisted_p2p.run.log_stream import redirect_parent_log
from twisted_p2p.run.member_directories import find_stopped_member, is_member_directory, member_label
from twisted_p2p.run.options.config_file import REPEATABLE_OPTIONS, SETTING_OPTIONS, ConfigFile, read_config_file
from twisted_p2p.run.options.option_hints import KnownOptions, check_arguments, negation_of
from twisted_p2p.run.options.option_values import (
    AMBIGUOUS_UNIT,
    as_usage_error,
    parse_application,
    parse_compression,
    parse_history,
    parse_log_level,
    parse_max_known,
    parse_path,
    parse_rate,
    parse_size,
    parse_web,
    reject_secret,
)
from twisted_p2p.run.options.saved_options import OPTIONS_FILE, SavedOptions
from twisted_p2p.run.redaction import redact
from twisted_p2p.settings import ALL_INTERFACES, check_network, is_local, read_interface, read_synchronous
from twisted_p2p.store.dir_lock import lock_holder_pid
from twisted_p2p.store.path_validation import shown_path
from twisted_p2p.store.text_decoding import decode_argument
from twisted_p2p.web.access_control import read_origin
lazy from twisted_p2p.core.trunks.naming import read_group_name
lazy from twisted_p2p.nodes.folders.following import FollowEntry
lazy from twisted_p2p.run.options.tunnel_tables import TunnelEntry

GENESIS = ("127.0.0.1", PORT)
NETWORK = "p2p"
ACCESS_OPTIONS = ("network-key-file", "allow", "deny")
"""Options whose files `p2p reload` reads again."""
_FILE_OPTIONS = (*ACCESS_OPTIONS, "events", "web-token-file", "web-folder")
PATH_OPTIONS = ("data-dir", *_FILE_OPTIONS)
"""Options whose relative paths start at the folder of the configuration file, if that sets them."""
_NOT_REPEATED = ("data-dir", "ephemeral", "trust-lan", "open")
"""Options that a restart does not repeat. --trust-lan would trust whichever LAN the machine is on by then.

--open would give up a key that the network has gained since.
"""
_PEER_DEFINING_OPTIONS = ("genesis", "join", "network-key-file", "app", "config")
"""Options that ask for a different peer than a stopped member, unless that member was started with them."""
SINGLE_USE_OPTIONS = (*_FILE_OPTIONS, "config", "app")
"""Options that must not be repeated. twistd would silently ignore the first occurrence."""
_PROFILES = {"lan": LAN, "wan": WAN, "metered": METERED, "workers": WORKERS}
_PIDFILE = "twistd.pid"  # twistd's own default


class Options(usage.Options):
    """The options of `p2p run`. Nothing is opened or started here."""

    role = ""
    """Replaces the port in the name of the default data directory, as for an archive. Empty for an ordinary peer."""

    longdesc = (
        "Run a peer. It joins the peers on this machine and, with --lan, those on the local network. If it finds "
        "none, it creates the network. Each line of standard input is broadcast to all other peers."
    )
    optFlags = [
        ["genesis", "g", "Create (bootstrap) a network without looking for other peers."],
        ["lan", None, "Listen on the local network, not only on this machine, and discover peers there."],
        ["trust-lan", None, "With --lan and no network key: also accept unknown peers on the current LAN from now on."],
        ["open", None, "Admit any peer: from the Internet, without the former key, or as a replaced server."],
        [
            "plaintext",
            None,
            "Disable encryption, so anyone on the path can read the traffic. Use on all peers or none.",
        ],
        ["map-port", None, "Behind NAT, ask the router to forward a port to this peer."],
        ["ephemeral", None, "Store nothing on disk; the peer gets a new identity at each start."],
        ["no-console", None, "Do not read lines from standard input or display messages."],
    ]
    optParameters = [
        [
            "config",
            None,
            None,
            "TOML FILE whose keys are the names of these options. The command line overrides it: --no-FLAG, as in "
            "--no-lan, switches a flag off, and --console undoes no-console.",
        ],
        [
            "app",
            None,
            None,
            "MODULE:FUNCTION or FILE.py:FUNCTION to call with the Node before it joins. Implies --no-console.",
        ],
        [
            "profile",
            None,
            "lan",
            "Settings: lan, wan for the Internet, metered for little traffic, or workers.",
        ],
        [
            "port",
            "p",
            None,
            "TCP port or FIRST-LAST; 0 picks a free port. [default: 5050 with --genesis, else 0]",
        ],
        ["interface", None, "127.0.0.1", "Local address to listen on, or the name of an interface, such as eth0."],
        [
            "advertise",
            None,
            None,
            "HOST[:PORT] at which other peers can reach this peer. [default: the --interface address]",
        ],
        [
            "proxy",
            None,
            None,
            "URL of a proxy for all outbound connections: http://HOST:PORT or socks5://HOST:PORT, optionally with "
            "USER:PASSWORD@ before the host. [default: none, even if HTTPS_PROXY is set]",
        ],
        ["network", None, NETWORK, "Network name. Peers of other networks are refused."],
        [
            "max-known",
            None,
            "0",
            "Track only a sample of this many peers; 0 tracks all. Use on all peers or none.",
        ],
        [
            "data-dir",
            None,
            None,
            "DIR for the key, message log and peer list. [default: $P2P_DATA_DIR, else a directory per network and "
            "port; port 0 or a range implies --ephemeral, except for a peer with a single-use invitation]",
        ],
        [
            "synchronous",
            None,
            "normal",
            "When to fsync the log: full, normal or off. Only full loses nothing in a power failure.",
        ],
        [
            "retention",
            None,
            None,
            "Maximum SIZE in bytes (16M, 2G) of the messages retained for offline peers. [default: the profile's]",
        ],
        [
            "relay-rate",
            None,
            str(LAN.relay_rate),
            "Total bandwidth for relaying traffic between peers behind NAT, in bytes/s (500K, 2Mbit; 0 = unlimited).",
        ],
        [
            "upload-rate",
            None,
            None,
            "Total bandwidth for uploading files and folders, in bytes/s (500K, 1.5M, 2Mbit). [default: unlimited]",
        ],
        ["compression", None, "auto", "Compress in transit: auto, broadcasts (even with a key), all (also RPC), off."],
        [
            "history",
            None,
            None,
            "Earlier messages to fetch on first joining: an age (90s, 5m, 1h, 2d), a number of bundles (1000), all, "
            "or none. [default: only the few that discovery replays]",
        ],
        [
            "network-key-file",
            None,
            None,
            "FILE with the network key that peers need to join. Additional keys, one per line, are also accepted.",
        ],
        [
            "allow",
            None,
            None,
            "FILE listing the only peers that may connect: one id, IP address or range per line.",
        ],
        [
            "deny",
            None,
            None,
            "FILE listing peers to refuse, formatted like --allow. p2p reload re-reads the key, allow and deny files.",
        ],
        [
            "log-level",
            None,
            None,
            "Least LEVEL to log: debug (explains connections), info, warn or error. [default: info]",
        ],
        ["events", None, None, "FILE to append events to, one JSON object per line; - is standard output."],
        [
            "web",
            None,
            None,
            "[HOST:]PORT on which to serve the web page and HTTP API. [default: disabled; HOST: 127.0.0.1]",
        ],
        [
            "web-token-file",
            None,
            None,
            "FILE with the access token for --web. [default: a random token if other machines can reach the page]",
        ],
        ["web-folder", None, None, "DIR with your own web pages, which --web serves at /own/."],
    ]
    compData = usage.Completions(
        optActions={name: usage.CompleteFiles() for name in ("config", "events", "web-token-file", *ACCESS_OPTIONS)}
        | {name: usage.CompleteDirs() for name in ("data-dir", "web-folder")}
    )

    def __init__(self) -> None:
        usage.Options.__init__(self)
        self["join"] = []
        self["about"] = {}
        self["invitation"] = None
        self["web-origin"] = []
        self["group"] = {}  # for each name, further arguments for `Node.group`, or "public"
        self.warnings: list[str] = []
        """Describes options that are accepted, but may not do what the user expects."""
        self.resumes_member = False
        """Whether the data directory was chosen because it has the only stopped peer that joined by invitation."""
        self.has_member_list = False
        """Whether the peer's network has a member list. The service sets this, because it depends on stored data."""
        self._given: Collection[str] = ()
        """The long names of the options on the command line or in the configuration file."""
        self._file = ConfigFile()
        """The part of the configuration file that the command line does not override."""
        self.saved = SavedOptions()
        """The options that a restart must repeat: those of the command line, and those of a member's last start."""
        self._restored: Collection[str] = ()
        """The names of the options that come from a member's last start."""
        self._contacts: list[str] = []
        """The values of --join that are addresses."""

    def opt_begin(self) -> None:
        """Alias of --genesis."""
        self["genesis"] = 1

    def opt_join(self, text: str) -> None:
        """HOST:PORT[-LAST] to join, or - to paste an invitation. May be repeated. [default: discover local peers]"""
        with as_usage_error("--join"):
            text = read_join(text)
            if is_invitation(text):
                invitation, earlier = read_invitation(text), read_invitation(self["invitation"] or text)
                if (invitation.network, invitation.key) != (earlier.network, earlier.key):
                    raise ValueError("the invitations have different networks or keys: give one of them.")
                if invitation.ticket and earlier.ticket and invitation.ticket != earlier.ticket:
                    raise ValueError("a peer can use only one invitation by name: give one of them.")
                self["join"] += invitation.addresses
                if invitation.ticket or not earlier.ticket:
                    self["invitation"] = text
            else:
                addresses = read_seed_text(text)
                self["join"] += addresses
                self._contacts += summarise_ranges(addresses).values()

    def opt_web_origin(self, text: str) -> None:
        """Origin, such as http://localhost:3000, whose pages may use the --web API (CORS). May be repeated."""
        with as_usage_error("--web-origin"):
            self["web-origin"].append(read_origin(text))

    def opt_group(self, text: str) -> None:
        """NAME of a group to join or create, or NAME:private to wait for an invitation, or NAME:public. Repeatable."""
        name, colon, kind = text.partition(":")
        with as_usage_error("--group"):
            arguments = self["group"].setdefault(read_group_name(name), {})
            if colon and kind not in ("private", "public"):
                raise ValueError(f"{sanitise_text(text)!r} is not NAME, NAME:private or NAME:public.")
            if colon and arguments.keys() - {kind}:
                raise ValueError(f"The group {name} cannot be both private and public.")
        if colon:
            arguments[kind] = True

    def opt_about(self, text: str) -> None:
        """NAME=TEXT metadata visible to all peers; nick=ann sets the nickname. May be repeated."""
        with contextlib.suppress(UnicodeDecodeError):
            # `write_about` refuses text that is not in UTF-8.
            text = decode_argument(text)
        name, equals, value = text.partition("=")
        if not (name and equals):
            raise usage.UsageError(f"--about: {sanitise_text(text)!r} is not in the form NAME=TEXT, such as nick=ann.")
        self["about"][name] = value
        with as_usage_error("--about"):
            write_about(self["about"])

    def opt_version(self) -> NoReturn:
        """Display the version of twisted_p2p and exit."""
        print("twisted_p2p version:", installed_version())
        sys.exit(0)

    def parseOptions(self, options: list[str] | None = None) -> None:
        """Parse the options. Under twistd or twist, print a usage error on one line and exit with 1.

        These programs would otherwise print the full help before the error, and twist would exit with 64.
        """
        words = sys.argv[1:] if options is None else options
        try:
            if "--_shell-completion" not in words[-2:]:
                self._given = check_arguments(words, self.known, SINGLE_USE_OPTIONS)
            negations = [f"--{name}" for name in self.known.negations]
            usage.Options.parseOptions(self, [word for word in words if word not in negations])
        except usage.UsageError as error:
            in_file = [word for name, values in self._file.options.items() for word in (f"--{name}", *values)]
            message = self._locate(redact(str(error), [*words, *in_file]))
        else:
            for warning in self.warnings:
                print(f"p2p: warning: {sanitise_text(warning)}", file=sys.stderr)
            return
        # Raised outside the handler, so that the original error is not kept as its context.
        if self.parent is None:
            raise usage.UsageError(message)
        program = os.path.basename(sys.argv[0])
        sys.exit(f"{program} p2p: {message} (Options: {program} p2p --help)")

    def _locate(self, message: str) -> str:
        """If an error is about an option from the configuration file, name the file and the key instead."""
        option = re.match("--([a-z-]+)", message)
        if option is not None and option[1] in self._restored:
            return f"{sanitise_text(os.path.join(self['data-dir'], OPTIONS_FILE))}: {message.removeprefix('--')}"
        if option is None or option[1] not in self._file.options:
            return message
        return f"{sanitise_text(self['config'])}: {message.removeprefix('--')}"

    @property
    def protocol(self) -> Config:
        """The protocol settings: the profile, as modified by the configuration file and the options."""
        settings = self._file.protocol | {setting: self[option] for setting, option in SETTING_OPTIONS.items()}
        if "retention" not in {*self._given, *self._file.options, *self._restored}:
            del settings["retention_bytes"]  # the profile has its own default
        if self["upload-rate"] is not None:  # Unlike those settings, this one may also be in the protocol table.
            settings["pieces_rate"] = self["upload-rate"]
        return attrs.evolve(_PROFILES[self["profile"]], **settings)

    @property
    def tunnels(self) -> list[TunnelEntry]:
        """The tunnels and forwarded ports of the configuration file."""
        return self._file.tunnels

    @property
    def followed(self) -> list[FollowEntry]:
        """The followed folders of the configuration file."""
        return self._file.followed

    @property
    def known(self) -> KnownOptions:
        """The names of all options."""
        known, parent = KnownOptions.of(self.longOpt, self.shortOpt, [*map(negation_of, self._flags)]), self.parent
        if not isinstance(parent, usage.Options):
            return known
        return known._replace(parent=KnownOptions.of(parent.longOpt, parent.shortOpt))

    @property
    def _flags(self) -> list[str]:
        flags: Any = Options.optFlags
        return [flag[0] for flag in flags]

    def parseArgs(self, *arguments: str) -> None:
        if arguments:
            suggestion = self.known.suggest(arguments[0])
            raise usage.UsageError(
                f"Unexpected argument {sanitise_text(arguments[0])!r}. This command takes only options.{suggestion}"
            )

    def postOptions(self) -> None:
        self._record_command_line()
        if self["config"] is not None:
            self._apply_config_file()
        if not (self.role or self["ephemeral"]):
            self._resume_member()
        self._read_application()
        if self["profile"].lower() not in _PROFILES:
            raise usage.UsageError(
                f"--profile: {sanitise_text(self['profile'])!r} is neither {' nor '.join(_PROFILES)}."
            )
        self["profile"] = self["profile"].lower()
        with as_usage_error("--port"):
            default = PORT if self["genesis"] else 0
            self["port"] = default if self["port"] is None else read_ports(self["port"], least=0)
        with as_usage_error("--network"):
            if self["invitation"] is not None and self["network"] == NETWORK:
                self["network"] = read_invitation(self["invitation"]).network
            reject_secret(self["network"])
            check_network(self["network"])
        if self["network"] != NETWORK and "network" not in self._file.options:
            self.saved.options["network"] = [self["network"]]
        with as_usage_error("--max-known"):
            self["max-known"] = parse_max_known(self["max-known"])
        if self["group"] and self["max-known"]:
            raise usage.UsageError("--group: groups need a directory of all peers. Omit --max-known.")
        self._check_addresses()
        with as_usage_error("--proxy"):
            self["proxy"] = read_proxy(self["proxy"])
        with as_usage_error("--synchronous"):
            self["synchronous"] = read_synchronous(self["synchronous"])
        with as_usage_error("--log-level"):
            self["log-level"] = None if self["log-level"] is None else parse_log_level(self["log-level"])
        self._warn_of_ambiguous_units()
        with as_usage_error("--retention"):
            self["retention"] = LAN.retention_bytes if self["retention"] is None else parse_size(self["retention"])
        with as_usage_error("--relay-rate"):
            self["relay-rate"] = parse_rate(self["relay-rate"])
        with as_usage_error("--upload-rate"):
            self["upload-rate"] = None if self["upload-rate"] is None else read_rate(self["upload-rate"])
        if self["open"] and self["network-key-file"]:
            raise usage.UsageError("A network with a key is not open. Give either --network-key-file or --open.")
        with as_usage_error("--compression"):
            self["compression"] = parse_compression(self["compression"])
        with as_usage_error("--history"):
            self["history"] = None if self["history"] is None else parse_history(self["history"])
        self._choose_data_dir()
        for name, arguments in self["group"].items():
            if self["history"]:
                arguments["history"] = self["history"]
            if "private" in arguments and self["data-dir"] is None:
                raise usage.UsageError(f"--group: the private group {name} stores its member list: add --data-dir DIR.")
        if self["data-dir"] is None and "synchronous" in self._given:
            self.warnings.append("--synchronous has no effect, because this peer stores nothing: add --data-dir DIR.")
        with as_usage_error("--web"):
            self["web"] = None if self["web"] is None else parse_web(self["web"])
        for name in ("web-token-file", "web-folder", "web-origin"):
            if self[name] and self["web"] is None:
                raise usage.UsageError(f"--{name} requires --web [HOST:]PORT.")
        for name in _FILE_OPTIONS:
            if self[name] is not None and (name, self[name]) != ("events", STDOUT):
                self[name] = parse_path(name, self[name])
        if self.parent is not None:
            self._adjust_parent_options(self.parent)

    def _record_command_line(self) -> None:
        """Copy the command line to `saved`, before other sources of options are applied."""
        given = {*self._given, *(name for name in ("port", "genesis") if self[name])}  # these have short forms
        switched_off = [flag for flag in self._flags if negation_of(flag) in given]
        for flag in switched_off:
            if flag in given:
                raise usage.UsageError(f"--{flag} and --{negation_of(flag)} are mutually exclusive. Give only one.")
        self._given = given
        self.saved.switched_off = switched_off
        lists = {name: [*self[name]] for name in REPEATABLE_OPTIONS}
        # These two are not stored as the words that were given.
        lists["join"] = [*self._contacts]
        lists["about"] = [f"{name}={text}" for name, text in self["about"].items()]
        for name in sorted(given.intersection(self).difference(_NOT_REPEATED)):
            value = self[name]
            if name in self._flags:
                self.saved.options[name] = []
            elif name in (*_FILE_OPTIONS, "config") and (name, value) != ("events", STDOUT):
                self.saved.options[name] = [parse_path(name, value)]
            elif name == "app":
                entry = parse_application(value, os.curdir)
                self.saved.options[name] = [f"{entry.file or entry.module}:{entry.function}"]
                self.saved.app_folder = "" if entry.file else entry.folder
            elif values := lists.get(name, [value]):
                self.saved.options[name] = values

    def _apply_config_file(self) -> None:
        """Set the options that the configuration file has and the command line does not override."""
        path = self["config"] = parse_path("config", self["config"])
        with as_usage_error(sanitise_text(shown_path(path))):
            self._file = read_config_file(path, self.known, PATH_OPTIONS)
        self.warnings += self._file.warnings
        if not (self._file.options or self._file.protocol or self._file.tunnels or self._file.followed):
            self.warnings.append(f"The configuration file {path} is empty, or changes no option. Check its contents.")
        self._apply_defaults(self._file.options)

    def _apply_defaults(self, options: dict[str, list[str]]) -> None:
        """Set those of `options` that are not set yet, and remove the others from the dictionary."""
        # Metadata is overridden name by name.
        about = [text for text in options.pop("about", ()) if text.partition("=")[0] not in self["about"]]
        for name in self._overridden():
            options.pop(name, None)
        if about:
            options["about"] = about
        self._given = {*self._given, *options}
        for name, values in options.items():
            if name in REPEATABLE_OPTIONS:
                for value in values:
                    getattr(self, "opt_" + name.replace("-", "_"))(value)  # as Twisted finds it
            else:
                self[name] = values[0] if values else 1

    def _overridden(self) -> Iterator[str]:
        """Yield the names of the options that the command line sets or contradicts."""
        yield from self._given
        yield from self.saved.switched_off
        if self["ephemeral"] or self["data-dir"] is not None:
            yield from ("ephemeral", "data-dir")
        with as_usage_error("--interface"):
            if "interface" in self._given and is_local(read_interface(self["interface"])):
                yield "lan"

    def _read_application(self) -> None:
        if self["app"] is not None:
            is_in_file = "app" in self._file.options
            folder = os.path.dirname(self["config"]) if is_in_file else self.saved.app_folder or os.curdir
            self["app"] = parse_application(self["app"], folder)
            self["no-console"] = 1
            if "console" in self._given:
                self.warnings.append("--console has no effect, because standard input belongs to the --app function.")

    def _choose_data_dir(self) -> None:
        """Set the option `data-dir` to an absolute path, or to None if the peer stores nothing on disk."""
        if self["data-dir"] is not None:
            if self["ephemeral"]:
                raise usage.UsageError("--data-dir and --ephemeral are mutually exclusive. Give only one.")
            self["data-dir"] = parse_path("data-dir", self["data-dir"])
        elif not self["ephemeral"]:
            ticket = self.single_use_ticket
            label = self.role or self.fixed_port or (member_label(ticket) if ticket else 0)
            self["data-dir"] = choose_data_dir(self["network"], label, self.warnings.append)
        elif self.single_use_ticket:
            raise usage.UsageError(
                "--ephemeral: this invitation can be used only once, so the peer must store its key to remain a "
                "member. Omit --ephemeral, or ask for a multi-use invitation. The invitation was not used."
            )

    @property
    def fixed_port(self) -> int:
        """The port that identifies this peer on its machine; 0 for any free port, or for a range."""
        return 0 if isinstance(self["port"], range) else int(self["port"])

    @property
    def single_use_ticket(self) -> Ticket | None:
        """The ticket of the invitation in --join, if that can be used only once."""
        ticket = None if self["invitation"] is None else read_invitation(self["invitation"]).ticket
        return ticket if ticket and ticket.kind is TicketKind.SINGLE_USE else None

    def _resume_member(self) -> None:
        """If the options refer to a member with a directory of its own, use its directory and its last options."""
        if self["data-dir"] is not None:
            folder = parse_path("data-dir", self["data-dir"])
        elif (
            (self["port"] or "0") != "0" or (self["genesis"] and not self["port"]) or os.environ.get(DATA_DIR_VARIABLE)
        ):
            return
        elif ticket := self.single_use_ticket:
            network = read_invitation(self["invitation"]).network
            folder = choose_data_dir(network, member_label(ticket), self.warnings.append) or ""
        elif found := find_stopped_member(self._refers_to_member):
            folder, self.resumes_member = str(found[0]), True
            self["network"], self._given = found[1], {*self._given, "network"}
        else:
            return
        if is_member_directory(folder):
            self["data-dir"] = folder
            self._restore_options(Path(folder))

    def _refers_to_member(self, folder: Path, joined_by: Invitation) -> bool:
        """Return whether these options are meant for the stopped member in `folder`. Raises DataDirError."""
        if "network" in self._given and self["network"] != joined_by.network:
            return False
        if self["invitation"] is not None:
            # An invitation without a ticket admits no new member. It brings a member the new key after a rotation.
            new = read_invitation(self["invitation"])
            return new.ticket is None and (new.network, new.founder) == (joined_by.network, joined_by.founder)
        return all(
            self.saved.options[name] == SavedOptions.load(folder).options.get(name)
            for name in _PEER_DEFINING_OPTIONS
            if name in self.saved.options
        )

    def _restore_options(self, folder: Path) -> None:
        """Set the options of a member's last start, except for those that are set already."""
        try:
            last = SavedOptions.load(folder)
        except DataDirError as error:
            raise usage.UsageError(str(error)) from None
        saved = self.saved
        last.switched_off = [name for name in last.switched_off if name not in (*self._given, *saved.switched_off)]
        # A later release may have stored other options.
        last.options = {
            name: values
            for name, values in last.options.items()
            if name in self and name not in _NOT_REPEATED and bool(values) != (name in self._flags)
        }
        saved.switched_off += last.switched_off
        self._restored = last.options
        self._apply_defaults(last.options)
        for name, values in last.options.items():
            saved.options[name] = saved.options.get(name, []) + values
        if "app" in last.options:
            saved.app_folder = last.app_folder
        if "config" in last.options:
            self._apply_config_file()
        last.options = {name: values for name, values in last.options.items() if name != "network"}
        if repeated := last.arguments():
            print(f"p2p: repeating the options in {folder / OPTIONS_FILE}: {sanitise_text(repeated)}", file=sys.stderr)

    def _warn_of_ambiguous_units(self) -> None:
        """Warn of units that are read as bytes, but usually mean minutes, bits or kilobytes."""
        retention = (self["retention"] or "").strip()
        if retention.endswith("m"):
            self.warnings.append(
                f"--retention {retention} is read as a size in MiB, not as minutes. Write {retention.upper()}."
            )
        for name in ("retention", "relay-rate"):
            if AMBIGUOUS_UNIT.search(self[name] or ""):
                self.warnings.append(f"--{name} {self[name]} is read as bytes, not as bits. Write B instead of b.")
        for name in ("upload-rate", "relay-rate"):
            rate = (self[name] or "").strip()
            if re.fullmatch("[1-9][0-9]{3,4}", rate):
                self.warnings.append(f"--{name} {rate} is read as bytes per second. For KiB/s, write {rate}K.")

    def _check_addresses(self) -> None:
        with as_usage_error("--interface"):
            self["interface"] = read_interface(self["interface"])
        with as_usage_error("--advertise"):
            if (written := self["advertise"]) is not None:
                self["advertise"] = host, port = read_address(written, port_needed=False)
                if port is None and written.endswith(f":{self['port']}"):
                    self.warnings.append(
                        f"--advertise {written} is read as an IPv6 address without a port. "
                        "To give a port, write [ADDRESS]:PORT."
                    )
        if self["lan"] and is_local(self["interface"]):
            if "interface" in self._given:
                self.warnings.append(
                    f"--lan overrides --interface {self['interface']}: this peer listens on all interfaces. "
                    "Omit --lan to accept only local connections."
                )
            self["interface"] = ALL_INTERFACES
        if self["advertise"] is None and self["interface"] == ALL_INTERFACES:
            return
        option, host = "--interface", self["interface"]
        if self["advertise"] is not None:
            option, host = "--advertise", self["advertise"][0]
        try:
            check_reachable(host)
        except BadAddress as error:
            raise usage.UsageError(
                f"{option}: {error} Give a reachable address with --advertise HOST[:PORT]."
            ) from None

    @property
    def is_daemon(self) -> bool:
        """Whether twistd will detach the process from its terminal."""
        parent = self.parent
        return parent is not None and "nodaemon" in parent and not (parent["nodaemon"] or parent["debug"])

    def _adjust_parent_options(self, parent: dict[str, Any]) -> None:
        """Adjust the twistd options that the user has left at their defaults."""
        is_ours = bool(self.fixed_port) or parent.get("pidfile") != _PIDFILE
        if parent.get("pidfile") == _PIDFILE:
            # A shared pidfile name would stop a second peer from starting in this folder.
            parent["pidfile"] = f"twistd-p2p-{self.fixed_port}.pid" if self.is_daemon else ""
        # All peers with port 0 have the same default name, so such a file may belong to another peer that is running.
        if self.is_daemon and is_ours and parent.get("pidfile") and self["data-dir"]:
            _remove_stale_pidfile(Path(parent["pidfile"]), Path(self["data-dir"]))
        if "logLevel" in parent and self["log-level"] is not None:
            parent["logLevel"] = self["log-level"]  # twist has a filter of its own
        if not self.is_daemon:
            redirect_parent_log(parent, use_stderr=self["events"] == STDOUT)
        elif self["events"] == STDOUT:
            raise usage.UsageError("--events -: a daemon has no standard output; use twistd -n, or a file.")


def _remove_stale_pidfile(pid_file: Path, data_dir: Path) -> None:
    """Remove the pidfile of a peer that was killed.

    twistd refuses to start while a process has the recorded pid, which after a power failure may belong to any program.
    The data directory lock is a reliable test, because it is released when its process exits.
    """
    if pid_file.exists() and not lock_holder_pid(data_dir):
        with contextlib.suppress(OSError):
            pid_file.unlink()
