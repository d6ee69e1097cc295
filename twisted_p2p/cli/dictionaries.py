"""The shared dictionary subcommands: `p2p get`, `set`, `unset`, `watch` and `forget`."""

from __future__ import annotations

import json
from argparse import Namespace
from typing import Any, NoReturn
from urllib.parse import quote

from twisted_p2p.cli import sending, streams
from twisted_p2p.cli.client import AGAIN, NoPeer, Peer, Refused
from twisted_p2p.cli.screen import Screen, WrongUse
from twisted_p2p.nodes.eventlines import text_of
from twisted_p2p.nodes.wording import is_same, readable, shortened
from twisted_p2p.run.exitcodes import DONE, NO

_COMPLETE = 18.0
"""Seconds that the peer may wait for its copy of a dictionary to synchronise before it responds."""


def _path_of(options: Namespace, key: str | None = None, route: str = "dictionaries") -> str:
    """Return the URL path of a dictionary or of one key. Raises CommandLineError."""
    if not options.name or key == "":
        raise WrongUse("The dictionary name and the key must not be empty.")
    return f"/api/{route}/" + "/".join(quote(word, safe="") for word in (options.name, key) if word is not None)


def _text_of(value: Any, screen: Screen) -> str:
    """Format a value on one line: a string unchanged, anything else as JSON."""
    return shortened(readable(text_of(value)), screen.longest)


def get(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p get`. Return 0 if the key exists or, without a key, if the dictionary is not empty."""
    path = _path_of(options, options.key) + ("?partial=1" if options.partial else "")
    try:
        found = peer.ask("GET", path, takes=_COMPLETE)
    except Refused as error:
        if warning := _describe_skipped(peer, options.name):
            raise type(error)(f"{error} {warning}") from None
        raise
    if warning := _describe_skipped(peer, options.name):
        screen.complain(warning)
    if options.key is not None:
        value = found["value"]
        if options.json:
            screen.print_json([value])
        else:
            screen.print([_text_of(value, screen)])
        return DONE
    if options.json:
        screen.print_json([found])
    elif found:
        screen.print(f"{readable(key)}: {_text_of(value, screen)}" for key, value in found.items())
    else:
        screen.complain(f"The dictionary {options.name} is empty. (To download a file, use p2p fetch.)")
    return DONE if found else NO


def _describe_skipped(peer: Peer, name: str) -> str:
    """Return a warning that names the skipped members of a dictionary; "" if there are none."""
    for each in peer.ask("GET", "/api/dictionaries"):
        if is_same(each["name"], name) and "skipped" in each:
            members = ", ".join(f"{member[:8]} ({readable(why)})" for member, why in [*each["skipped"].items()][:5])
            return f"Keys held only by these skipped members may be missing: {members}."
    return ""


def put(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p set`. Return 0 once the peer has set the key."""
    path = _path_of(options, options.key)
    values = [value for each, _ in sending.whole(options, screen) for value in each.values()]
    if not values:
        raise WrongUse("No value given. Pass TEXT or --value JSON, or write the value to standard input.")
    answer = peer.ask("PUT", path, values[0], takes=_COMPLETE)
    if options.json:
        screen.print_json([answer])
    return DONE


def unset(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p unset`. Return 0 if the key existed."""
    answer = peer.ask("DELETE", _path_of(options, options.key), takes=_COMPLETE)
    if options.json:
        screen.print_json([answer])
    return DONE


def forget(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p forget`. Return 0 if the peer had a copy of the dictionary."""
    answer = peer.ask("DELETE", _path_of(options, route="replicas"))
    if options.json:
        screen.print_json([answer])
    return DONE


def watch(peer: Peer, screen: Screen, options: Namespace) -> NoReturn:
    """Run `p2p watch`: print all keys, and then each change, until interrupted. Resume if the peer restarts."""
    peer.output = screen.out
    path = f"{_path_of(options)}?watch=1"
    printed: dict[str, int] = {}  # maps each key to the hash of the event that set it
    is_resumed = is_reported = False
    while True:
        # A resumed stream repeats every key, including keys that were deleted long ago.
        repeated = printed.copy()
        try:
            for line in peer.events(f"{path}&deleted=1" if is_resumed else path):
                event = json.loads(line)
                key = event["key"]
                if "value" in event:
                    printed[key] = hash(line)
                    is_new = repeated.pop(key, None) != printed[key]
                else:
                    repeated.pop(key, None)
                    is_new = printed.pop(key, None) is not None or not is_resumed
                if is_new:
                    _print_change(event, screen, options)
            is_reported = False
        except NoPeer:
            if not is_resumed:
                raise
        if not is_reported:
            screen.complain("The peer has stopped. Waiting for it to restart.")
        is_resumed = is_reported = True
        streams.wait(AGAIN, screen.out)


def _print_change(event: dict[str, Any], screen: Screen, options: Namespace) -> None:
    if options.json:
        screen.print_json([event])
    elif "value" in event:
        screen.print([f"{readable(event['key'])}: {_text_of(event['value'], screen)}"])
    else:
        screen.print([screen.paint(f"{readable(event['key'])} was deleted", 2)])
