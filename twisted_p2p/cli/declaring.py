"""What each command module uses to declare its subcommands and their arguments."""

from argparse import SUPPRESS, Action, ArgumentParser, Namespace
from collections.abc import Callable
from typing import Any, NamedTuple

from twisted_p2p.cli.argument_types import NoRecipient, parse_port, require_value
from twisted_p2p.cli.stdio import Screen

SubcommandHandler = Callable[[Any, Screen, Namespace], int]
Completer = Callable[..., list[str]]
"""Returns the candidates for tab completion. argcomplete calls it with keyword arguments."""
_WITHOUT_GROUP_OPTION = "group", "serve", "connect"


class Completers(NamedTuple):
    """The completers that ask the selected peer for names."""

    peers: Completer
    groups: Completer
    members: Completer


class Subcommands:
    """The subcommands of a parser, given the method `add_parser` of its subparsers."""

    def __init__(self, add_parser: Callable[..., ArgumentParser], completers: Completers) -> None:
        self._add_parser = add_parser
        self.completers = completers

    def add(self, name: str, task: SubcommandHandler, text: str) -> ArgumentParser:
        """Add a subcommand with the options that select a peer, and return its parser. `text` is its help."""
        command = self._add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
        command.set_defaults(task=task)
        command.add_argument("--json", action="store_true", help="print JSON, one object per line")
        command.add_argument("--port", "-p", type=parse_port, help="select the running peer by its port")
        command.add_argument(
            "--data-dir",
            type=require_value,
            metavar="DIR",
            help="select the peer by its data directory [default: $P2P_DATA_DIR]",
        )
        command.add_argument(
            "--config", type=require_value, metavar="FILE", help="select the peer by its configuration file"
        )
        if name not in _WITHOUT_GROUP_OPTION:
            group = command.add_argument(
                "--group", type=require_value, metavar="NAME", help="act on this group instead of the main network"
            )
            complete_with(group, self.completers.groups)
        return command


def complete_with(argument: Action, completer: Completer) -> None:
    """Set the source of an argument's tab completion."""
    argument.completer = completer  # type: ignore[attr-defined]  # read by argcomplete


def no_completions(**_: Any) -> list[str]:
    """The `Completer` that disables the completion of file names."""
    return []


def refuse_recipient(command: ArgumentParser) -> None:
    """Make `--to` an error. It would otherwise abbreviate `--topic`."""
    command.add_argument("--to", action=NoRecipient, nargs="?", help=SUPPRESS)
