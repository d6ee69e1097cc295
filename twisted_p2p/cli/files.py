"""The file sharing subcommands: `p2p share`, `unshare` and `fetch`."""

from __future__ import annotations

import json
import os
from argparse import Namespace
from typing import Any
from urllib.parse import urlencode

from twisted_p2p.cli import show
from twisted_p2p.cli.client import NoPeer, Peer, Refused
from twisted_p2p.cli.screen import Screen, WrongUse
from twisted_p2p.nodes.wording import count, is_same, names_text, readable, size_text
from twisted_p2p.run.exitcodes import DONE, NO
from twisted_p2p.system import machine

READING = 86_400.0
"""Seconds that the peer may take to hash a file. This is enough for several TB."""
LOOKING = 60.0
"""Seconds that the peer may take to check whether its shared files are unchanged."""
DIGITS_LEAST = 4
"""The minimum length of an id prefix that identifies a file."""
_DIGITS = 64
_SHOWN = 5
_NESTED = "the file's JSON must not contain nested values; pass it as `p2p share --json` prints it"
_ALL = "/api/files?absent=1"
"""Lists the shared files, including those on a disk that is currently unavailable."""


def share(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p share`: share files, or list the shared files if none is given.

    Return 0 if every file was shared and, with --wait-all, all peers have downloaded them.
    """
    if not options.file:
        if options.topic is not None or options.wait_all:
            raise WrongUse("--topic and --wait-all require a file to share")
        return _show_shared(peer, screen, options)
    offered, names, result = list[dict[str, Any]](), dict[str, str](), DONE
    for path in [_path(word) for word in options.file]:
        try:
            said = peer.ask("POST", "/api/files", {"path": path, "topic": options.topic}, takes=READING)
        except Refused as error:
            if len(options.file) == 1:
                raise
            screen.complain(str(error))
            result = NO
            continue
        if options.topic is not None and names.setdefault(said["name"], said["file"]) != said["file"]:
            screen.complain(f"{path} has the same name as an earlier file: p2p fetch --topic gets only the last one.")
        offered.append(said)
        if options.json:
            screen.print_json([said])
        else:
            screen.print(
                [
                    f"Sharing {readable(said['name'])} ({size_text(said['size'])}). To download it on another peer:",
                    f"p2p fetch {said['file']} {_quoted(said['name'])}",
                ]
            )
    if options.wait_all:
        for said in offered:
            result = max(result, _wait_all(peer, screen, options, said))
    return result


def _wait_all(peer: Peer, screen: Screen, options: Namespace, said: dict[str, Any]) -> int:
    """Wait until all peers have a file, printing each peer that finishes. Return the exit code."""
    name, last = readable(said["name"]), dict[str, Any]()
    for line in peer.events(f"/api/receipts?{urlencode({'id': said['file']})}"):
        last = json.loads(line)
        if "error" in last:
            raise Refused(last["error"])
        if options.json:
            screen.print_json([{"file": said["file"], **last}])
        elif last["new"]:
            names = {each["peer"]: show.name_of(each) for each in peer.ask("GET", "/api/peers")}
            new = [next((names[id] for id in names if id.startswith(digits)), digits[:8]) for digits in last["new"]]
            screen.print([f"{names_text(new)} {'has' if len(new) == 1 else 'have'} {name}."])
    if last.get("waiting", 1):
        raise NoPeer(f"The peer stopped before all other peers had {name}.")
    if last["has"] == last["of"] > 0:
        return DONE
    screen.complain(
        f"{last['has']} of {last['of']} peers have {name}."
        if last["of"]
        else "There are no other peers in the network."
    )
    return NO


def _show_shared(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Print the id, size and path of each shared file."""
    found = peer.ask("GET", _ALL, takes=LOOKING)
    if options.json:
        screen.print_json(found)
    elif found:
        sizes = [size_text(each["size"]) for each in found]
        width = max(map(len, sizes))
        screen.print(
            f"{each['file']}  {size.rjust(width)}  {readable(each.get('path') or each.get('name', ''))}"
            + "  (absent)" * each.get("absent", False)
            for each, size in zip(found, sizes, strict=True)
        )
    else:
        screen.complain("This peer is not sharing any files. To share one: p2p share FILE")
    return DONE


def unshare(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p unshare` and return the exit code."""
    found = peer.ask("GET", _ALL, takes=LOOKING)
    file = _find(options.file, found)
    answer = peer.ask("DELETE", f"/api/files/{file}")
    if options.json:
        screen.print_json([answer])
    return DONE


def _find(word: str, shared: list[dict[str, Any]]) -> str:
    """Return the id of the shared file that matches an id, id prefix, path or name. Raises RequestRejected."""
    is_digits = len(word) >= DIGITS_LEAST and not word.strip("0123456789abcdef")
    path = _absolute(word).encode(errors="replace").decode()
    for meant in (
        [each["file"] for each in shared if word == each["file"] or is_same(path, each.get("path", ""))],
        [each["file"] for each in shared if is_same(word, each.get("name", ""))],
        [each["file"] for each in shared if is_digits and each["file"].startswith(word)],
    ):
        if len(meant) == 1:
            return str(meant[0])
        if meant:
            raise Refused(f"{len(meant)} files match {word!r}. Give the id instead; p2p share lists the ids.")
    raise Refused(f"{word} is not shared. Run p2p share to list the shared files.")


def fetch(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p fetch`: download one file, or all files announced on a topic, and show the progress."""
    if options.topic is not None:
        return _fetch_all(peer, screen, options)
    if options.file is None:
        raise WrongUse("specify a file to fetch, or --topic TOPIC for all files shared on a topic")
    place = "." if options.path is None else options.path
    path = _path(place) + "/" * place.endswith("/")
    file = _meant(_read_file(options.file), peer, needs_name=path.endswith("/") or os.path.isdir(path))
    _fetch(peer, screen, options, file, path)
    return DONE


def _fetch_all(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Fetch the newest version of each file name on a topic, unless the folder already has that version."""
    from twisted_p2p.cli.foldersync import file_id, is_own_later_edit, target_path  # lazy, for start-up time

    if options.path is not None:
        raise WrongUse("with --topic, give only the destination folder")
    folder, result = _path("." if options.file is None else options.file), DONE
    told = peer.ask("GET", f"/api/files?{urlencode({'topic': options.topic})}", takes=LOOKING)
    # An older peer ignores `topic` and returns its own shared files, which have paths.
    told = [each for each in told if "path" not in each]
    if not told:
        raise Refused(
            f"This peer has received no file announcements on the topic {options.topic}. It receives announcements "
            "from before its first join only if it was started with --history all."
        )
    # The peer knows the ids of its shared files, so they need not be hashed again.
    offered = {each.get("path"): each["file"] for each in peer.ask("GET", "/api/files", takes=LOOKING)}
    # An older peer returns all versions of a name, the newest last.
    for path, each in {target_path(folder, each): each for each in told}.items():
        local = offered.get(path) or file_id(path)
        if local == each["file"]:
            continue
        try:
            if local is not None and is_own_later_edit(local, each):
                raise Refused(
                    f"{path} was not replaced: your edit is newer than the announced version. Share it, or delete it "
                    "and fetch again."
                )
            _fetch(peer, screen, options, {"file": each["file"], "name": each["name"]}, f"{folder}/")
        except Refused as error:
            screen.complain(f"{readable(each['name'] or each['file'])}: {error}")
            result = NO
    return result


def _fetch(peer: Peer, screen: Screen, options: Namespace, file: Any, path: str) -> None:
    """Download one file. Raises RequestRejected, PeerUnavailable."""
    wanted = {"file": file, "path": path, "timeout": options.timeout, "overwrite": options.overwrite}
    screen.bar.say("Looking for peers that have the file.")
    try:
        for line in peer.events("/api/fetches", wanted):
            event = json.loads(line)
            if options.json:
                screen.print_json([event])
            if "error" in event:
                raise Refused(event["error"])
            if "path" in event:
                if not options.json:
                    screen.print([readable(event["path"])])
                return
            of = f"{size_text(event['size'])} from {count(event['peers'], 'peer')}"
            screen.bar.show(event["done"], event["size"], of, size_text)
    finally:
        screen.bar.end()
    raise NoPeer("The peer stopped before the download finished. Fetch the file again to resume.")


def _absolute(word: str) -> str:
    """Return the absolute path. Expand a leading `~` unless a file has that name, as a glob match might."""
    return os.path.abspath(word if os.path.lexists(word) else os.path.expanduser(word))


def _path(word: str) -> str:
    """Return an absolute path for the peer, which has a different working directory. Raises CommandLineError."""
    if not word:
        raise WrongUse("the file or folder name is empty")
    path = _absolute(word)
    try:
        path.encode()
    except UnicodeEncodeError:
        raise WrongUse(f"the name {word} is not valid UTF-8, so it cannot be passed to the peer; rename it") from None
    return path


def _read_file(text: str) -> Any:
    """Parse a file argument: an id, a name, or the JSON that `share` prints. Raises CommandLineError."""
    if not text.lstrip().startswith("{"):
        return text.strip()
    try:
        description = json.loads(text)
    except ValueError as error:
        raise WrongUse(f"invalid JSON: {error}") from None
    except RecursionError:
        raise WrongUse(_NESTED) from None
    fields = {name: description[name] for name in ("file", "size", "name") if name in description}
    if any(isinstance(value, list | dict) for value in fields.values()):
        raise WrongUse(_NESTED)
    return fields


def _meant(said: Any, peer: Peer, needs_name: bool) -> Any:
    """Resolve an id, id prefix or name against the files that the peer knows. Raises RequestRejected."""
    if not isinstance(said, str):
        return said
    digits = said.lower()
    is_id = len(digits) >= DIGITS_LEAST and not digits.strip("0123456789abcdef")
    is_whole = is_id and len(digits) == _DIGITS
    if is_whole and not needs_name:
        return digits
    word = digits if is_id else said
    known = peer.ask("GET", f"/api/files?{urlencode({'known': word})}", takes=LOOKING)
    # An older peer ignores `known` and returns all its shared files.
    known = [
        each for each in known if (is_id and each["file"].startswith(digits)) or is_same(each.get("name", ""), said)
    ]
    if len(known) > 1:
        ids = ", ".join(f"{each['file'][:16]} ({readable(each.get('name') or 'no name')})" for each in known[:_SHOWN])
        raise Refused(f"{len(known)} files match {said}. Give one of these ids: {ids}.")
    if known:
        return {name: value for name, value in known[0].items() if name in ("file", "name")}
    if not is_whole:
        raise Refused(f"This peer does not know the file {said}. Give its full id ({_DIGITS} digits).")
    return digits


def _quoted(name: str) -> str:
    """Quote a file name for the shell, so that it cannot be mistaken for an option."""
    return machine.quoted("./" * name.startswith("-") + readable(name))
