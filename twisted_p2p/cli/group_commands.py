"""Implements `p2p group`, and `--group` for the other subcommands."""

import contextlib
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from twisted_p2p.cli.admin_commands import await_departure, report_departure
from twisted_p2p.cli.argument_types import (
    parse_seconds,
    require_value,
)
from twisted_p2p.cli.client import ControlClient, GroupMissing, PeerUnavailable, RequestRejected
from twisted_p2p.cli.declaring import Subcommands, complete_with
from twisted_p2p.cli.stdio import CommandLineError, Screen
from twisted_p2p.nodes.user_text import count, sanitise_text
from twisted_p2p.run.exit_codes import EXIT_FAILURE, EXIT_SUCCESS
lazy from twisted_p2p.errors import BadAddress
lazy from twisted_p2p.run.invitation_input import read_join

_JOIN_TIMEOUT = _LEAVE_TIMEOUT = 30.0


def _path_of(name: str) -> str:
    return f"/api/groups/{quote(name, safe='', errors='replace')}"


def _request(peer: ControlClient, method: str, name: str, value: Any = None, server_timeout: float = 0.0) -> Any:
    try:
        return peer.request(method, _path_of(name), value, server_timeout)
    except GroupMissing as error:
        raise RequestRejected(str(error)) from None


def select_group(peer: ControlClient, name: str) -> ControlClient:
    """Direct all further requests of a client to a group. Raises RequestRejected if the peer is not in it."""
    with contextlib.suppress(PeerUnavailable):  # the command reports this itself, or waits
        _request(peer, "GET", name)
    peer.group, peer.prefix = name, _path_of(name)
    return peer


def group(peer: ControlClient, screen: Screen, options: Namespace) -> int:
    """Run `p2p group`. Return 0 on success."""
    if options.timeout == 0:
        raise CommandLineError("--timeout must be above 0.")
    if options.action != "join" and (options.private or options.ephemeral or options.invitation or options.timeout):
        raise CommandLineError("--private, --ephemeral, --invitation and --timeout are options of p2p group join.")
    if options.action == "list":
        if options.name is not None:
            raise CommandLineError("p2p group list takes no NAME. For one group, run p2p status --group NAME.")
        return _list(peer, screen, options)
    if options.name is None:
        raise CommandLineError(f"Give the name of the group: p2p group {options.action} NAME")
    if options.action == "join":
        return _join(peer, screen, options)
    options.group = options.name
    await_departure(peer, screen, options.name)
    return report_departure(_request(peer, "DELETE", options.name, None, _LEAVE_TIMEOUT), screen, options)


def _join(peer: ControlClient, screen: Screen, options: Namespace) -> int:
    timeout = options.timeout or _JOIN_TIMEOUT
    body = {"private": options.private, "ephemeral": options.ephemeral, "timeout": timeout}
    if options.invitation is not None:
        body["invitation"] = _read_invitation(options.invitation)
    answer = _request(peer, "PUT", options.name, body, timeout + _LEAVE_TIMEOUT)
    if options.json:
        screen.print_json([answer])
    else:
        members = count(answer["members"], "member")
        screen.print([f"Joined the {_kind_of(answer)} group {answer['name']}: {members}, including this peer."])
    return EXIT_SUCCESS


def _read_invitation(text: str) -> str:
    try:
        return read_join(text)
    except BadAddress as error:
        raise CommandLineError(str(error).replace("p2p:, or an address as HOST:PORT.", '"p2p:".')) from None


def _kind_of(group: Mapping[str, Any]) -> str:
    return "private" if group["private"] else "ephemeral" if group["ephemeral"] else "public"


def _list(peer: ControlClient, screen: Screen, options: Namespace) -> int:
    groups = peer.request("GET", "/api/groups")
    if options.json:
        screen.print_json(groups)
    elif groups:
        screen.print(map(sanitise_text, _group_lines(groups)))
    else:
        screen.print_error("This peer is in no group. Join one with p2p group join NAME.")
    return EXIT_SUCCESS if all(each["state"] == "joined" for each in groups) else EXIT_FAILURE


def _group_lines(groups: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    width = max(len("NAME"), *(len(each["name"]) for each in groups))
    yield f"{'NAME':<{width}}  KIND       STATE     MEMBERS"
    for each in groups:
        yield f"{each['name']:<{width}}  {_kind_of(each):<9}  {each['state']:<8}  {each['members']}"
        if each["error"]:
            yield f"  {each['error']}"
        for member, why in each["unreachable"].items():
            yield f"  Peer {member[:8]} advertises the group, but {why}."


# --- arguments


def declare_group(commands: Subcommands) -> None:
    """Declare `p2p group`."""
    group_parser = commands.add("group", group, "join, leave or list groups, whose traffic only their members carry")
    group_parser.add_argument(
        "action",
        choices=["join", "leave", "list"],
        help="join or create a group, also at every later start; leave one; or list them",
    )
    named = group_parser.add_argument(
        "name",
        nargs="?",
        type=require_value,
        metavar="NAME",
        help="the name of the group; NAME:public creates it even if the name is private",
    )
    complete_with(named, commands.completers.groups)
    kind = group_parser.add_mutually_exclusive_group()
    kind.add_argument("--private", action="store_true", help="create a group that admits only the peers you invite")
    kind.add_argument("--ephemeral", action="store_true", help="store no messages on disk, and retain only seconds")
    kind.add_argument(
        "--invitation", type=require_value, metavar="-", help="join with an invitation; - reads it from standard input"
    )
    group_parser.add_argument(
        "--timeout", type=parse_seconds, metavar="S", help="seconds to wait for a member [default: 30]"
    )
