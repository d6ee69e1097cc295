"""The shared dictionary subcommands: `p2p get`, `set`, `unset`, `watch` and `forget`."""

import json
from argparse import Namespace
from typing import Any, NoReturn
from urllib.parse import quote

from twisted_p2p.cli import output_errors, send_commands
from twisted_p2p.cli.argument_types import (
    parse_text,
)
from twisted_p2p.cli.client import RECONNECT_DELAY, ControlClient, PeerUnavailable, RequestRejected, waiting_notice
from twisted_p2p.cli.declaring import Subcommands
from twisted_p2p.cli.stdio import CommandLineError, Screen
from twisted_p2p.nodes.event_text import text_of
from twisted_p2p.nodes.user_text import is_same_name, sanitise_text, shortened
from twisted_p2p.run.exit_codes import EXIT_FAILURE, EXIT_SUCCESS

_SYNC_TIMEOUT = 18.0
"""Seconds that the peer may wait for its copy of a dictionary to synchronise before it responds."""


def _url_path(options: Namespace, key: str | None = None, route: str = "dictionaries") -> str:
    """Return the URL path of a dictionary or of one key. Raises CommandLineError."""
    if not options.name or key == "":
        raise CommandLineError("The dictionary name and the key must not be empty.")
    return f"/api/{route}/" + "/".join(quote(word, safe="") for word in (options.name, key) if word is not None)


def _format_value(value: Any, screen: Screen) -> str:
    """Format a value on one line: a string unchanged, anything else as JSON."""
    return shortened(sanitise_text(text_of(value)), screen.max_message_length)


def get(peer: ControlClient, screen: Screen, options: Namespace) -> int:
    """Run `p2p get`. Return 0 if the key exists or, without a key, if the dictionary is not empty."""
    path = _url_path(options, options.key) + ("?partial=1" if options.partial else "")
    try:
        found = peer.request("GET", path, server_timeout=_SYNC_TIMEOUT)
    except RequestRejected as error:
        if warning := _describe_skipped(peer, options.name):
            raise type(error)(f"{error} {warning}") from None
        raise
    if warning := _describe_skipped(peer, options.name):
        screen.print_error(warning)
    if options.key is not None:
        value = found["value"]
        if options.json:
            screen.print_json([value])
        else:
            screen.print([_format_value(value, screen)])
        return EXIT_SUCCESS
    if options.json:
        screen.print_json([found])
    elif found:
        screen.print(f"{sanitise_text(key)}: {_format_value(value, screen)}" for key, value in found.items())
    else:
        screen.print_error(f"The dictionary {options.name} is empty. (To download a file, use p2p fetch.)")
    return EXIT_SUCCESS if found else EXIT_FAILURE


def _describe_skipped(peer: ControlClient, name: str) -> str:
    """Return a warning that names the skipped members of a dictionary; "" if there are none."""
    for each in peer.request("GET", "/api/dictionaries"):
        if is_same_name(each["name"], name) and "skipped" in each:
            members = ", ".join(
                f"{member[:8]} ({sanitise_text(why)})" for member, why in [*each["skipped"].items()][:5]
            )
            return f"Keys held only by these skipped members may be missing: {members}."
    return ""


def put(peer: ControlClient, screen: Screen, options: Namespace) -> int:
    """Run `p2p set`. Return 0 once the peer has set the key."""
    path = _url_path(options, options.key)
    values = [value for each, _ in send_commands.read_single_message(options, screen) for value in each.values()]
    if not values:
        raise CommandLineError("No value given. Pass TEXT or --value JSON, or write the value to standard input.")
    answer = peer.request("PUT", path, values[0], server_timeout=_SYNC_TIMEOUT)
    if options.json:
        screen.print_json([answer])
    return EXIT_SUCCESS


def unset(peer: ControlClient, screen: Screen, options: Namespace) -> int:
    """Run `p2p unset`. Return 0 if the key existed."""
    answer = peer.request("DELETE", _url_path(options, options.key), server_timeout=_SYNC_TIMEOUT)
    if options.json:
        screen.print_json([answer])
    return EXIT_SUCCESS


def forget(peer: ControlClient, screen: Screen, options: Namespace) -> int:
    """Run `p2p forget`. Return 0 if the peer had a copy of the dictionary."""
    answer = peer.request("DELETE", _url_path(options, route="replicas"))
    if options.json:
        screen.print_json([answer])
    return EXIT_SUCCESS


def watch(peer: ControlClient, screen: Screen, options: Namespace) -> NoReturn:
    """Run `p2p watch`: print all keys, and then each change, until interrupted. Resume if the peer restarts."""
    peer.output, screen.ends_with_output = screen.out, True
    path = f"{_url_path(options)}?watch=1"
    printed: dict[str, int] = {}  # maps each key to the hash of the event that set it
    is_reported = False
    while True:
        # A resumed stream repeats every key, including keys that were deleted long ago.
        repeated = printed.copy()
        try:
            for line in peer.events(path):
                event = json.loads(line)
                key = event["key"]
                if "value" in event:
                    printed[key] = hash(line)
                    is_new = repeated.pop(key, None) != printed[key]
                else:
                    repeated.pop(key, None)
                    is_new = printed.pop(key, None) is not None or not peer.is_reconnecting
                if is_new:
                    _print_change(event, screen, options)
            is_reported = False
        except PeerUnavailable:
            if not peer.is_reconnecting:
                raise
            # The end of a stream does not show that the peer has stopped: it may have closed or deleted the copy.
            if not is_reported:
                screen.print_error(waiting_notice(options.group))
            is_reported = True
        peer.is_reconnecting = True
        output_errors.wait(RECONNECT_DELAY, screen.out)


def _print_change(event: dict[str, Any], screen: Screen, options: Namespace) -> None:
    if options.json:
        screen.print_json([event])
    elif "value" in event:
        screen.print([f"{sanitise_text(event['key'])}: {_format_value(event['value'], screen)}"])
    else:
        screen.print([screen.paint(f"{sanitise_text(event['key'])} was deleted", 2)])


# --- arguments


def declare_commands(commands: Subcommands) -> None:
    """Declare `p2p get`, `set`, `unset`, `watch` and `forget`."""
    get_parser = commands.add("get", get, "print a shared dictionary or one key")
    put_parser = commands.add("set", put, "set a key in a shared dictionary")
    unset_parser = commands.add("unset", unset, "delete a key from a shared dictionary")
    watch_parser = commands.add("watch", watch, "print a shared dictionary, then its changes as they arrive")
    forget_parser = commands.add("forget", forget, "delete this peer's copy of a dictionary; other peers keep theirs")
    get_parser.add_argument(
        "--partial", action="store_true", help="print the local copy immediately, even if it is incomplete"
    )
    for command in (get_parser, put_parser, unset_parser, watch_parser, forget_parser):
        command.add_argument("name", type=parse_text, metavar="NAME", help="the name of the dictionary")
    get_parser.add_argument("key", nargs="?", type=parse_text, metavar="KEY", help="print only the value of this key")
    for command in (put_parser, unset_parser):
        command.add_argument("key", type=parse_text, metavar="KEY", help="the key in the dictionary")
    put_parser.add_argument(
        "text", nargs="?", type=parse_text, metavar="TEXT", help="the value [default: all of standard input]"
    )
    put_parser.add_argument(
        "--value", type=parse_text, metavar="JSON", help="set a JSON value, such as 3, instead of text"
    )
