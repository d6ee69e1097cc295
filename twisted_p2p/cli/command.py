"""The command `p2p`: reads the command line, and calls the function for the sub-command.

Importing Twisted and the core takes half a second. So only `p2p run`, `p2p archive` and `p2p doctor --join` do it.
"""

# PYTHON_ARGCOMPLETE_OK

from __future__ import annotations

import argparse
import importlib
import os
import sys
from collections.abc import Callable, Sequence
from difflib import get_close_matches
from typing import Any, NoReturn

from twisted_p2p.cli import dictionaries, files, sending, streams, subcommands
from twisted_p2p.cli.client import NoPeer, Refused, find_peer
from twisted_p2p.cli.screen import Screen, WrongUse
from twisted_p2p.cli.values import (
    NoRecipient,
    StoreOnce,
    parse_cursor,
    parse_name,
    parse_port,
    parse_recipient,
    parse_seconds,
    parse_text,
    require_value,
)
from twisted_p2p.nodes.wording import readable
from twisted_p2p.run.exitcodes import DONE, INTERRUPTED, NO, NO_PEER, WRONG_USE
from twisted_p2p.run.interrupts import end_at_once
from twisted_p2p.run.redaction import redact
from twisted_p2p.system import machine

_VALUED = ("--port", "-p", "--data-dir")
"""The options that all sub-commands have, and that need a value."""
Task = Callable[[Any, Screen, argparse.Namespace], int]

COMMANDS = (
    *("run", "archive", "status", "peers", "send", "ask", "follow", "share", "unshare", "fetch"),
    *("get", "set", "unset", "watch", "forget", "bans", "reload", "invite", "leave", "doctor"),
)
_CALLED_ELSEWHERE = {
    "run": ("start", "join", "up", "serve", "connect", "chat"),
    "peers": ("list", "ls", "nodes", "who", "members"),
    "send": ("say", "message", "broadcast", "publish"),
    "follow": ("listen", "messages", "log", "logs", "tail", "subscribe"),
    "share": ("offer", "upload", "files"),
    "fetch": ("download",),
    "set": ("put", "store"),
    "unset": ("delete", "remove", "del", "rm"),
    "leave": ("stop", "quit", "exit", "kill", "down", "disconnect"),
    "status": ("info", "health", "whoami"),
}
"""Names that other programs use for these commands. Whoever types one is told ours."""
_SAY_WHAT = f"Say what to do: {', '.join(COMMANDS[:-1])} or {COMMANDS[-1]}."
_EPILOG = """\
Where several peers run, say which by --port or --data-dir. Ends with 0: done, or yes; 1: no; 2: wrong use; 3: there is
no peer to talk to."""


class _Parser(argparse.ArgumentParser):
    """A parser whose errors are one line, and that accepts options before and after the sub-command."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self._words: Sequence[str] = ()
        """The arguments being parsed. Errors must not show the secrets among them."""
        self.register("action", None, StoreOnce)

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Parse the words that are known.

        The method of argparse does not find an optional word behind an option, as TEXT in `p2p send --topic a TEXT`.
        """
        self._words = sys.argv[1:] if args is None else args
        found, rest = super().parse_known_args(args, namespace)
        for action in self._get_positional_actions():
            is_left_out = action.nargs == "?" and getattr(found, action.dest, None) == action.default
            if is_left_out and rest and not rest[0].startswith("-"):
                try:
                    setattr(found, action.dest, self._get_value(action, rest.pop(0)))
                except argparse.ArgumentError as error:
                    self.error(str(error))
        return found, rest

    def parse_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse all words. If one is not known, the error says what could be meant."""
        typed = [*sys.argv[1:]] if args is None else [*args]
        self._words = typed
        words, option = _command_first(typed), typed[0].partition("=")[0] if typed else ""
        if option.startswith("--") and option not in (*_VALUED, "--json", *self._option_string_actions):
            starts = make_parser(with_run=True)._parser_of("run")
            if option in starts._option_string_actions:
                self.error(f"{option} is an option of p2p run, and stands behind it: p2p run {option}")
        if words and words[0].partition("=")[0] in (*_VALUED, "--json"):
            self.error(_SAY_WHAT)
        if words and not words[0].startswith("-") and words[0] not in COMMANDS:
            close = [command for command, others in _CALLED_ELSEWHERE.items() if words[0] in others]
            close = close or get_close_matches(words[0], COMMANDS, 1)
            self.error(f'There is no command "{words[0]}". {f"Do you mean {close[0]}?" if close else _SAY_WHAT}')
        options, rest = self.parse_known_args(words, namespace)
        if rest:
            parser = self._parser_of(options.command)
            self.prog = parser.prog
            self.error(_why_unknown(rest, options, [*parser._option_string_actions]))
        return options

    def _parser_of(self, command: str | None) -> argparse.ArgumentParser:
        """The parser of a sub-command; this parser if there is no such command."""
        for action in self._actions:
            if command is not None and isinstance(action, argparse._SubParsersAction):
                found: argparse.ArgumentParser = action.choices[command]
                return found
        return self

    def error(self, message: str) -> NoReturn:
        """Print the error, and end the process with exit code 2."""
        self.exit(WRONG_USE, f"p2p: {readable(redact(message, self._words))} ({self.prog} --help)\n")


def _command_first(words: Sequence[str]) -> list[str]:
    """Put the sub-command first: on the command line, options that all sub-commands have may stand before it."""
    place = 0
    while place < len(words) and words[place].startswith("-"):
        place += 2 if words[place] in _VALUED else 1
    return [*words[place : place + 1], *words[:place], *words[place + 1 :]]


def _why_unknown(rest: Sequence[str], options: argparse.Namespace, known: Sequence[str]) -> str:
    """The error for words that the parser does not know.

    Args:
        rest: these words.
        known: the options of the sub-command.
    """
    word, command = rest[0], options.command
    takes_text = command in ("send", "ask", "set")
    before = f"{machine.quoted(options.name)} {machine.quoted(options.key)} " if command == "set" else ""
    if word.startswith("-"):
        if os.path.lexists(word) and not takes_text:
            return f"{word} is taken for an option: write ./{word}"
        name = word.partition("=")[0]
        close = get_close_matches(name, known, 1) if name.startswith("--") else []
        hint = f" Do you mean {close[0]}?" if close else ""
        if takes_text and not close:
            hint = (
                f" A text that begins with a hyphen stands behind --: p2p {command} {before}-- {machine.quoted(word)}"
            )
        return f"There is no option {name}.{hint}"
    if takes_text and options.text is not None and options.value is None:
        said = machine.quoted(" ".join([options.text, *rest]))
        return f"A text of several words needs quotes: p2p {command} {before}{said}"
    return f'"{word}" is one word too many.'


def make_parser(with_run: bool = False) -> _Parser:
    """The parser for all sub-commands.

    Args:
        with_run: include the options of `run` and `archive`. Only tab completion needs them here: these two commands
            parse their options themselves.
    """
    parser = _Parser(prog="p2p", description="Starts a peer, and talks to one that runs.", epilog=_EPILOG)
    parser.add_argument("--version", action="store_true", help="show the version")
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", parser_class=_Parser)
    run = commands.add_parser("run", help="start a peer (p2p run --help has its options)", add_help=False)
    archive = commands.add_parser(
        "archive", help="start a peer that keeps all messages in a database, for ever", add_help=False
    )

    if with_run:
        from twisted_p2p.run.options import Options

        flags: Any = Options.optFlags
        parameters: Any = Options.optParameters
        for starting in (run, archive):
            for flag in flags:
                starting.add_argument(f"--{flag[0]}", action="store_true")
            for name in (*(parameter[0] for parameter in parameters), "join", "about", "web-origin"):
                starting.add_argument(f"--{name}", action="store")

    def add(name: str, task: Task, text: str) -> argparse.ArgumentParser:
        command = commands.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
        command.set_defaults(task=task)
        command.add_argument("--json", action="store_true", help="print JSON, an object a line")
        command.add_argument("--port", "-p", type=parse_port, help="the port of the peer that is meant")
        command.add_argument(
            "--data-dir", type=require_value, metavar="DIR", help="its data directory [default: $P2P_DATA_DIR]"
        )
        return command

    add("status", subcommands.status, "how this peer is; ends with 0 once it is ready")
    peers = add("peers", subcommands.peers, "who is in the network")
    peers.add_argument("word", nargs="?", type=parse_text, metavar="WORD", help="only those in whose line this word is")
    send = add("send", sending.send, "say something to all, or to one peer")
    send.add_argument("text", nargs="?", type=parse_text, metavar="TEXT", help="[default: all of standard input]")
    send.add_argument("--lines", action="store_true", help="each line of standard input is a message, as it comes")
    send.add_argument("--wait-all", action="store_true", help="end with 0 only once everybody has it")
    ask = add("ask", sending.ask, "ask all peers, or one; ends with 0 if somebody has answered")
    ask.add_argument("text", nargs="?", type=parse_text, metavar="VALUE", help="the question [default: null]")
    for command, seconds in ((send, 10.0), (ask, 5.0)):
        command.add_argument(
            "--value", type=parse_text, metavar="JSON", help="any JSON value, in place of a text; -: standard input"
        )
        command.add_argument("--topic", type=parse_text, default="", help="what it is about")
        to = command.add_argument(
            "--to", type=parse_recipient, metavar="PEER", help="a nick, first digits of an id, or an address"
        )
        to.completer = _peer_names  # type: ignore[attr-defined]  # where argcomplete looks for it
        command.add_argument(
            "--timeout", type=parse_seconds, default=seconds, metavar="S", help="wait S seconds [%(default)g]"
        )
    follow = add("follow", subcommands.follow, "show messages and changes as they come")
    follow.add_argument("--topic", type=parse_text, help="messages about this topic only")
    follow.add_argument("--after", type=parse_cursor, metavar="CURSOR", help="from there on; 0: all that is kept")
    follow.add_argument(
        "--history", choices=["all"], help="from the first message of the network on, which takes an archive"
    )
    follow.add_argument("--own", action="store_true", help="with the messages of this peer itself")
    share = add("share", files.share, "offer files to all peers; without one, show what is offered")
    share.add_argument("file", nargs="*", metavar="FILE")
    share.add_argument("--topic", type=parse_text, help="tell everybody by a message about this topic")
    share.add_argument("--wait-all", action="store_true", help="say who has all of it, and end once everybody has")
    unshare = add("unshare", files.unshare, "offer a file no more")
    unshare.add_argument(
        "file", type=require_value, metavar="FILE", help="its path, its name, or the first digits of its id"
    )
    fetch = add("fetch", files.fetch, "fetch a file from all who have parts of it")
    fetch.add_argument(
        "file",
        nargs="?",
        type=require_value,
        metavar="FILE",
        help="its id, its name, or the JSON that somebody has broadcast",
    )
    fetch.add_argument("path", nargs="?", metavar="PATH", help="a new file, or a folder [default: here]")
    fetch.add_argument(
        "--topic",
        type=parse_text,
        help="the newest version of each file shared on this topic; give only PATH, a folder",
    )
    fetch.add_argument("--overwrite", action="store_true", help="replace a file that is there")
    fetch.add_argument(
        "--timeout", type=parse_seconds, default=60.0, metavar="S", help="give up when nothing comes for S seconds"
    )
    for command in (follow, share, fetch):
        command.add_argument("--to", action=NoRecipient, nargs="?", help=argparse.SUPPRESS)
    get = add("get", dictionaries.get, "what a dictionary has that all peers share, or one key of it")
    put = add("set", dictionaries.put, "set a key of a dictionary that all peers share")
    unset = add("unset", dictionaries.unset, "delete a key of such a dictionary")
    watch = add("watch", dictionaries.watch, "show such a dictionary, and its changes as they come")
    forget = add("forget", dictionaries.forget, "delete this peer's copy of a dictionary; other peers keep theirs")
    get.add_argument("--partial", action="store_true", help="show the local copy at once, even if it lacks keys")
    for command in (get, put, unset, watch, forget):
        command.add_argument("name", type=parse_text, metavar="NAME", help="the name of the dictionary")
    get.add_argument("key", nargs="?", type=parse_text, metavar="KEY", help="only the value of this key")
    for command in (put, unset):
        command.add_argument("key", type=parse_text, metavar="KEY")
    put.add_argument("text", nargs="?", type=parse_text, metavar="TEXT", help="[default: all of standard input]")
    put.add_argument("--value", type=parse_text, metavar="JSON", help="any JSON value, in place of a text, such as 3")
    bans = add("bans", subcommands.bans, "who is banned")
    lift = bans.add_argument("--lift", type=parse_name, metavar="WHOM", help="end the ban of this peer or address")
    lift.completer = lambda **_: []  # type: ignore[attr-defined]  # no names of files
    add("reload", subcommands.reload, "read the network's keys and the lists of peers again")
    invite = add("invite", subcommands.invite, "print one line, and a QR code, with which somebody else can join")
    invite.add_argument("--days", type=int, default=7, metavar="N", help="it should be used for N days [%(default)d]")
    add("leave", subcommands.leave, "take leave of the network, and end the peer")
    doctor = add("doctor", subcommands.doctor, "what is wrong, and what to do")
    doctor.add_argument(
        "--join",
        type=require_value,
        metavar="HOST:PORT",
        help="try to join there; or -, and paste an invitation; no peer has to run",
    )
    doctor.add_argument("--network", type=require_value, help="with --join: the network's name [p2p]")
    doctor.add_argument("--network-key-file", type=require_value, metavar="FILE", help="with --join: its key")
    doctor.add_argument("--plaintext", action="store_true", help="with --join: it does not encrypt")
    return parser


def _without_payload(words: Sequence[str], options: argparse.Namespace) -> list[str]:
    """Return the arguments without TEXT and --value. No error quotes these, and any text may resemble a secret."""
    rest = [word.removeprefix("--value=") for word in words]
    for payload in (getattr(options, "text", None), getattr(options, "value", None)):
        if payload in rest:
            rest.remove(payload)
    return rest


def _peer_names(parsed_args: argparse.Namespace, **_: Any) -> list[str]:
    """The names of peers, for tab completion."""
    try:
        peers = find_peer(parsed_args.data_dir, parsed_args.port).ask("GET", "/api/peers")
    except (NoPeer, Refused):
        return []
    return [
        readable(peer["nick"]) or peer["peer"][:8] for peer in peers if not peer["self"] and peer["state"] == "here"
    ]


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit code."""
    try:
        streams.fill_streams()
        try:
            return _obey(list(sys.argv[1:] if argv is None else argv))
        finally:
            # The text of --help may still be in the buffer.
            streams.write(sys.stdout)
    except (streams.Unread, BrokenPipeError):
        # The program that reads the output has ended, as `head` does after some lines.
        streams.abandon(sys.stdout)
        return DONE
    except KeyboardInterrupt:
        return INTERRUPTED
    except streams.Unwritable as error:
        Screen.of(sys.stdout, sys.stderr, None, os.environ).complain(str(error))
        return NO


def _obey(words: list[str]) -> int:
    """Run the sub-command that these words name, and return the exit code. Raises Unread, Unwritable."""
    if words[:1] == ["help"]:
        words = [*words[1:2], "--help"]
    starting = _command_first(words)
    if starting[:1] == ["run"] and "_ARGCOMPLETE" not in os.environ:
        end_at_once()
        from twisted_p2p.run.foreground import run

        return run(starting[1:])
    if starting[:1] == ["archive"] and "_ARGCOMPLETE" not in os.environ:
        end_at_once()
        from twisted_p2p.run.archive import archive

        return archive(starting[1:])
    is_completing = "_ARGCOMPLETE" in os.environ
    parser = make_parser(
        with_run=is_completing and bool({"run", "archive"} & {*os.environ.get("COMP_LINE", "").split()})
    )
    if is_completing:
        importlib.import_module("argcomplete").autocomplete(parser)
    options = parser.parse_args(words)
    screen = Screen.of(sys.stdout, sys.stderr, sys.stdin, os.environ)
    screen.arguments = _without_payload(words, options)
    if options.version:
        return subcommands.version(screen)
    if options.command is None:
        parser.error(_SAY_WHAT)
    try:
        if options.command == "doctor" and options.join is not None:
            return subcommands.try_join(screen, options)
        return int(options.task(find_peer(options.data_dir, options.port), screen, options))
    except NoPeer as error:
        screen.complain(str(error))
        return NO_PEER
    except Refused as error:
        screen.complain(str(error))
        return NO
    except WrongUse as error:
        parser.prog = f"p2p {options.command}"
        parser.error(str(error))
