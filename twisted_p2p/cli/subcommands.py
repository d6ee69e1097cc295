"""What each sub-command of `p2p` does: asks a running peer, prints the answer, and returns an exit code."""

from __future__ import annotations

import importlib
import io
import json
import time
from argparse import Namespace
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NoReturn
from urllib.parse import quote, urlencode

from twisted_p2p.cli import show, streams
from twisted_p2p.cli.client import AGAIN, Ended, NoPeer, Peer, Refused
from twisted_p2p.cli.screen import Screen, WrongUse
from twisted_p2p.nodes import wording
from twisted_p2p.nodes.eventlines import event_line
from twisted_p2p.run.exitcodes import DONE, NO
from twisted_p2p.store.holder import holder_of

_MAP = 5.0
"""Seconds that the peer may wait for the answers of others, for the round-trip times in `p2p peers`."""
_OF_MAP = ("hops", "trip", "behind", "warnings")


def version(screen: Screen) -> int:
    """Run `p2p --version`."""
    import importlib.metadata

    try:
        screen.print([importlib.metadata.version("twisted_p2p")])
    except importlib.metadata.PackageNotFoundError:
        screen.print(["unknown (not installed)"])
    return DONE


def status(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p status`. It returns 0 if the peer is in its network."""
    answer = peer.ask("GET", "/api/status")
    if options.json:
        screen.print_json([answer])
    else:
        screen.print(show.status_lines(answer, screen.paint))
    return DONE if answer["ready"] else NO


def peers(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p peers`. It returns 0 if it lists any peer."""
    found = peer.ask("GET", "/api/peers")
    _add_map(found, peer)
    if options.word:
        found = [each for each in found if wording.composed(options.word).lower() in _searched(each)]
    if options.json:
        screen.print_json(found)
    elif found or not options.word:
        screen.print(show.peer_lines(found, time.time(), screen.paint))
    else:
        screen.complain(f'Nobody has "{options.word}" in their line.')
    return DONE if found else NO


def _add_map(found: list[dict[str, Any]], peer: Peer) -> None:
    """Add to each peer what only the other peers know: its round-trip time, and its warnings."""
    try:
        told = {each["peer"]: each for each in peer.ask("GET", "/api/map", takes=_MAP)["peers"]}
    except Refused:
        # The peer has an older version, or is just leaving.
        return
    for each in found:
        if each["self"]:
            continue
        each |= {name: value for name, value in told.get(each["peer"], {}).items() if name in _OF_MAP}


def _searched(peer: Mapping[str, Any]) -> str:
    words = [peer["peer"], peer["address"], peer["state"], show.state_text(peer), *peer["about"].values()]
    return wording.composed(" ".join(words)).lower()


def follow(peer: Peer, screen: Screen, options: Namespace) -> NoReturn:
    """Run `p2p follow`, until it is interrupted. If the peer restarts, continue behind the last message."""
    if options.history and options.after is not None:
        raise WrongUse("--history all begins with the first message: leave out --after.")
    peer.output = screen.out
    try:
        _follow(peer, screen, options)
    finally:
        screen.bar.end()


def _follow(peer: Peer, screen: Screen, options: Namespace) -> NoReturn:
    after, is_away = options.after, False
    while True:
        # Messages from an archive have no cursor. If the peer restarts before all of them were read, begin again.
        where = {"history": "all"} if options.history and not after else {"after": after}
        wanted = {**where, "topic": options.topic, "own": 1 if options.own else None}
        wanted["progress"] = 1 if "history" in where and screen.bar.is_shown else None
        query = {name: value for name, value in wanted.items() if value is not None}
        try:
            for line in peer.events(f"/api/events?{urlencode(query)}"):
                is_away = False
                event = json.loads(line)
                after = peer.place or after
                if options.topic and not options.json:
                    # All messages have this topic, so it is not shown.
                    event.pop("topic", None)
                if event["event"] == "cursor":
                    continue
                if event["event"] == "progress":
                    _show_progress(screen, event)
                    continue
                if event["event"] == "error":
                    raise Refused(event["error"])
                if options.json:
                    screen.print_json([event])
                elif (shown := event_line(event, screen.paint, screen.longest)) is not None:
                    screen.print([shown])
        except NoPeer:
            if after is None:
                raise
        if not is_away:
            screen.complain("The peer has ended. Waiting until it is back.")
            is_away = True
        streams.wait(AGAIN, screen.out)


def _show_progress(screen: Screen, event: Mapping[str, Any]) -> None:
    """Show in a progress bar how much of the archive has been read."""
    if event["done"] < event["total"]:
        screen.bar.show(event["done"], event["total"], "the archive")
    else:
        screen.bar.end()


# --- its owner's


def bans(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p bans`. It returns 0 if that has worked."""
    try:
        if options.lift is not None:
            peer.ask("DELETE", f"/api/bans/{quote(options.lift, safe='')}")
            return DONE
        found = peer.ask("GET", "/api/bans")
    except Ended:
        # The bans are in the data directory. But if a Python program runs this peer, it would not read a change.
        if not (peer.folder / "version").exists() or holder_of(peer.folder):
            raise
        found = _stored_bans(peer.folder, options.lift)
        if options.lift is not None:
            return DONE
    if options.json:
        screen.print_json(found)
        return DONE
    if not found:
        screen.complain("Nobody is banned.")
    width = max((len(ban["whom"]) for ban in found), default=0)
    now = time.time()
    screen.print(
        f"{ban['whom'].ljust(width)}  for {wording.span_text(ban['until'] - now)} more  {ban['reason']}"
        for ban in found
    )
    return DONE


def _stored_bans(folder: Path, lift: str | None) -> list[dict[str, Any]]:
    """End a ban of a peer that is not running, unless `lift` is None, and return the others. Raises Refused."""
    from twisted_p2p.cli.bans import lift_stored, stored_bans
    from twisted_p2p.errors import DataDirError

    try:
        if lift is not None and not lift_stored(folder, lift):
            raise Refused(f"{lift} is not banned. p2p bans shows who is.")
        return stored_bans(folder)
    except DataDirError as error:
        raise Refused(str(error)) from None


def reload(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p reload`. It returns 0 if the peer could read all files."""
    answer = peer.ask("POST", "/api/reload", {})
    if options.json:
        screen.print_json([answer])
        return DONE
    parts = [f"{answer['keys']} network key{'s' * (answer['keys'] != 1)}", f"{answer['denied']} denied"]
    if answer["allowed"] is not None:
        parts.append(f"{answer['allowed']} allowed")
    ended = [show.name_of(each) for each in answer["ended"]]
    links = "One link was" if len(ended) == 1 else f"{len(ended)} links were"
    rest = f" {links} ended by it: {wording.names_text(ended)}." if ended else ""
    same = "" if answer.get("changed", True) else ", unchanged"  # an older peer does not tell
    screen.print([f"Read again{same}: {', '.join(parts)}.{rest}"])
    return DONE


def invite(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p invite`. The line is on standard output; what there is to know about it is on standard error."""
    answer = peer.ask("POST", "/api/invitations", {"days": options.days})
    if options.json:
        screen.print_json([answer])
        return DONE
    screen.print([answer["line"]])
    if screen.is_terminal:
        screen.print(
            [
                "",
                *qr_lines(answer["line"]),
                "To join: p2p run --join -, and paste the line; or in Python join_network(LINE)",
            ]
        )
    screen.complain(wording.who_can_use(answer["addresses"]))
    return DONE


def qr_lines(text: str) -> list[str]:
    """A QR code as lines for a terminal; in capitals, which take less room there."""
    shown = io.StringIO()
    importlib.import_module("segno").make(text.upper(), error="l", micro=False).terminal(shown, compact=True, border=2)
    return shown.getvalue().splitlines()


def leave(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p leave`. It returns 0 if other peers have all messages of this one."""
    answer = peer.ask("POST", "/api/leave", {}, takes=30.0)
    if options.json:
        screen.print_json([answer])
    elif answer["heard"] or not answer["others"]:
        rest = "Others have all that it said." if answer["heard"] else "Nobody else was there."
        screen.print([f"{show.name_of(answer)} has left. {rest}"])
    else:
        screen.complain(f"{show.name_of(answer)} has left, and perhaps nobody has the last of what it said.")
    return DONE if answer["heard"] or not answer["others"] else NO


def doctor(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p doctor`. It returns 0 if nothing is wrong."""
    if options.network is not None or options.network_key_file is not None or options.plaintext:
        raise WrongUse("--network, --network-key-file and --plaintext are for --join HOST:PORT.")
    return _judge(peer.ask("GET", "/api/doctor", takes=30.0), screen, options)


def try_join(screen: Screen, options: Namespace) -> int:
    """Run `p2p doctor --join`. It returns 0 if this machine can join the network."""
    from twisted_p2p.cli import tryjoin
    from twisted_p2p.core.invitation import is_invitation, read_invitation
    from twisted_p2p.errors import P2PError
    from twisted_p2p.run.pasting import read_join

    if options.port is not None or options.data_dir is not None:
        raise WrongUse("--port and --data-dir select a running peer, but --join starts its own: use --join HOST:PORT.")
    settings = {"network_key_file": options.network_key_file, "plaintext": options.plaintext}
    try:
        address = read_join(options.join)
        if is_invitation(address) and options.network not in (None, read_invitation(address).network):
            raise WrongUse("--network differs from the network of the invitation: omit it.")
        checks = tryjoin.try_join(address, options.network or "p2p", **settings)
    except (P2PError, ValueError) as error:
        raise WrongUse(str(error)) from None
    return _judge(checks, screen, options)


def _judge(checks: list[dict[str, Any]], screen: Screen, options: Namespace) -> int:
    if options.json:
        screen.print_json(checks)
    else:
        screen.print(line for check in checks for line in show.check_lines(check, screen.paint))
    return DONE if all(check["ok"] for check in checks) else NO
