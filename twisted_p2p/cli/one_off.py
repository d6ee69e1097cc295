"""Implements `p2p share --once` and `p2p fetch INVITATION`: one transfer between two temporary peers.

The sender creates a network with a random key, which the invitation carries. Neither peer has a data directory. The
receiver requests the descriptor, fetches the content as usual, and reports its progress and the outcome.
"""

from __future__ import annotations

import contextlib
import logging
import os
import queue
import secrets
import shutil
import signal
import tempfile
from argparse import Namespace
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from twisted_p2p.cli import file_commands, folder_commands
from twisted_p2p.cli.client import RequestRejected
from twisted_p2p.cli.stdio import CommandLineError, Screen
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.address_parsing import address_text
from twisted_p2p.core.folders.manifest import STATE_DIRECTORY
from twisted_p2p.core.invitation import read_invitation
from twisted_p2p.errors import FileError, JoinError, P2PError
from twisted_p2p.nodes.files.result_types import FileAbsent, Progress, as_manifest_file, parse_file_descriptor
from twisted_p2p.nodes.folders.content_download import CHANGED
from twisted_p2p.nodes.user_text import count, explain_join_failure, sanitise_text, size_text
from twisted_p2p.run.exit_codes import EXIT_SUCCESS
from twisted_p2p.run.invitation_input import read_join
from twisted_p2p.store.folders.scanning import UNREADABLE
from twisted_p2p.store.partial_downloads import PART_SUFFIX, file_errors
from twisted_p2p.store.safe_filenames import safe_name
from twisted_p2p.system import disk
from twisted_p2p.threaded.network import Network

NETWORK = "p2p-once"
OFFER, PROGRESS, OUTCOME = "offer", "progress", "outcome"
"""The topics. The outcome is the receiver's error, or "" once the copy is verified."""
OUTDATED = "outdated"
"""The outcome if the sender no longer has what it offered, so that repeating the fetch is futile."""
JOIN_TIMEOUT = 15.0
_NEED_A_PEER = "data_dir", "config", "group", "topic"
_DIAL_ERRORS = {
    "refused": "{} refused the connection, so the sender has probably stopped.",
    "silence": "{} did not respond: it is off, or behind a firewall or NAT.",
}
"""They replace the usual explanations, whose advice applies to `p2p run`."""
_UNREACHABLE_ADVICE = (
    "Check that p2p share --once is still running. A sender in another network needs an open or forwarded TCP port: "
    "p2p share --once PATH --port PORT --advertise PUBLIC_ADDRESS"
)
_SILENT_ADVICE = "If the sender has stopped, run p2p share --once again, and resume with its new invitation."
_OUTDATED_ERROR = "The content has changed or vanished since it was shared. Run p2p share --once again."


def share(screen: Screen, options: Namespace) -> int:
    """Offer one file or folder until a receiver has verified its copy. Raises CommandLineError, RequestRejected."""
    _refuse(options, "--once", *_NEED_A_PEER, "watch", "wait_all", "dry_run")
    if len(options.file) != 1:
        raise CommandLineError("--once requires exactly one file or folder")
    path = file_commands.path_for_peer(options.file[0])
    arguments = folder_commands.share_request(options, file_commands.path_for_peer)
    with _as_command(screen) as stack:
        sender = _start_sender(stack, options)
        screen.bar.show_text("Computing the checksums.")
        offer, skipped = _publish(sender, screen, path, arguments)
        stamp = _file_stamp(path)
        reports = queue.Queue[Progress | str]()
        sender.on_direct(lambda _: offer if _file_stamp(path) == stamp else {}, topic=OFFER)
        sender.on_direct(lambda request: reports.put(request.value), topic=OUTCOME, type=str)
        sender.on_message(lambda message: reports.put(message.value), topic=PROGRESS, type=Progress)
        name, invitation = sanitise_text(offer["name"]), sender.invite(days=0)
        heading = f"Sharing {name} ({size_text(offer['size'])}) once. To download it, run this secret command:"
        _print(screen, options, offer | {"invitation": invitation}, heading, f"p2p fetch {invitation}")
        _await_copy(screen, options, reports, offer["size"])
    rest = f", without {count(skipped, 'skipped path')}" if skipped else ""
    _print(screen, options, {"verified": True}, f"The receiver has verified its copy of {name}{rest}.")
    return EXIT_SUCCESS


def _publish(sender: Network, screen: Screen, path: str, arguments: dict[str, Any]) -> tuple[dict[str, Any], int]:
    """Share a path. Return the offer, and the number of skipped paths. Raises FileError."""
    if os.path.isdir(path):
        # The receiver fetches by id, so the rules for published names need not apply.
        name = arguments.get("name") or os.path.basename(os.path.normpath(path))
        shared = sender.share(path, **arguments | {"name": NETWORK}) | {"name": name}
    else:
        shared = sender.share(path, **arguments)
    skipped = shared.get("skipped", {})
    _print_skipped(screen, skipped)
    for warning in shared.get("warnings", ()):
        screen.print_error(warning)
    if UNREADABLE in skipped.values():  # After a success, the user may delete the original.
        raise FileError("The copy would lack the unreadable paths. Make them readable, or use --exclude.")
    return {key: shared[key] for key in ("file", "folder", "name", "size") if key in shared}, len(skipped)


def _file_stamp(path: str) -> tuple[int, float] | None:
    return (os.path.getsize(path), os.path.getmtime(path)) if os.path.isfile(path) else None


def _start_sender(stack: contextlib.ExitStack, options: Namespace) -> Network:
    """Start a peer whose network is closed from the first moment. Afterwards, its key is only in memory."""
    with tempfile.TemporaryDirectory(prefix="p2p-once-") as folder:
        key_file = os.path.join(folder, "key")
        with open(disk.open_file(key_file, os.O_WRONLY | os.O_CREAT, 0o600), "w", encoding="ascii") as file:
            file.write(secrets.token_hex(32))
        address = {"lan": True, "port": options.port or 0, "advertise": options.advertise}
        return stack.enter_context(Network(genesis=True, network=NETWORK, network_key_file=key_file, **address))


def _await_copy(screen: Screen, options: Namespace, reports: queue.Queue[Progress | str], size: int) -> None:
    screen.bar.show_text("Waiting for the receiver.")
    while True:
        try:
            report = reports.get(timeout=1)  # On Windows, Ctrl-C does not interrupt the wait.
        except queue.Empty:
            continue
        if not report:
            return
        if report == OUTDATED:
            raise RequestRejected(_OUTDATED_ERROR)
        if isinstance(report, str):
            screen.print_error(f"The fetch has failed ({report[:200]}). Waiting for the receiver to repeat it.")
        elif 0 <= report.done <= report.size <= size:
            _show_progress(screen, options, report)


def fetch(screen: Screen, options: Namespace) -> int:
    """Download what `share` offers. Raises CommandLineError, RequestRejected."""
    for_folders = "follow", "delete", "max_delete", "only", "list", "adopt", "dry_run"
    _refuse(options, "an invitation", *_NEED_A_PEER, "port", "pattern", *for_folders)
    file_commands.check_destination(options.path)
    word = "." if options.path is None else options.path
    path = file_commands.path_for_peer(word)
    if word.endswith(("/", os.sep)) or os.path.isdir(path):
        path += "/"
        if options.overwrite:
            raise CommandLineError("with an invitation, --overwrite requires the name of the file to replace")
    with _as_command(screen) as stack:
        invitation = read_join(options.file)
        if read_invitation(invitation).network != NETWORK:
            raise CommandLineError("this invitation is not from p2p share --once; join with p2p run --join -")
        screen.arguments = [invitation]  # It is complete, so the path is no part of it, and errors may show that.
        receiver = stack.enter_context(Network(network=NETWORK))
        screen.bar.show_text("Connecting to the sender.")
        _join(receiver, invitation, min(options.timeout, JOIN_TIMEOUT))
        try:
            path = _download(receiver, screen, options, path)
        except P2PError as error:
            is_outdated = isinstance(error, FileAbsent) or CHANGED in str(error)
            # The error's text would reveal local paths.
            if not _report_outcome(receiver, OUTDATED if is_outdated else type(error).__name__):
                raise RequestRejected(f"{error} {_SILENT_ADVICE}") from None
            if is_outdated:
                raise RequestRejected(_OUTDATED_ERROR) from None
            raise
        if not _report_outcome(receiver, ""):
            screen.print_error("The copy is complete, but the sender could not be notified.")
    _print(screen, options, {"path": path}, sanitise_text(path))
    return EXIT_SUCCESS


def _join(receiver: Network, invitation: str, timeout: float) -> None:
    """Join the sender's network. Raises RequestRejected with the cause for each of its addresses."""
    addresses = [address_text(*each) for each in read_invitation(invitation).addresses]
    causes = {address: _DIAL_ERRORS["silence"].format(address) for address in addresses}

    def on_change(change: Changed) -> None:
        if change.kind is Kind.RETRY and (address := address_text(change.ip_addr, change.port)) in causes:
            usual = explain_join_failure(address, change.reason, NETWORK, change.met, is_invited=True)
            causes[address] = _DIAL_ERRORS.get(change.met, "").format(address) or usual

    receiver.on_change(on_change)
    try:
        receiver.join_network(invitation, timeout=timeout)
    except JoinError:
        raise RequestRejected(f"Cannot reach the sender. {' '.join(causes.values())} {_UNREACHABLE_ADVICE}") from None


def _download(receiver: Network, screen: Screen, options: Namespace, path: str) -> str:
    """Fetch the sender's offer to `path`, or into it if it ends with a slash. Return the path of the copy."""

    def on_progress(progress: Progress) -> None:
        _show_progress(screen, options, progress)
        receiver.broadcast(progress, topic=PROGRESS)

    offer = receiver.ask_any(None, topic=OFFER, timeout=options.timeout, type=dict[str, Any])
    if not offer:
        raise FileAbsent(_OUTDATED_ERROR)
    file = parse_file_descriptor(as_manifest_file(offer)).file
    if "file" in offer:
        return str(receiver.fetch(offer, path, options.timeout, on_progress, overwrite=options.overwrite))
    if path.endswith("/"):
        with file_errors(path), contextlib.suppress(FileExistsError):
            os.mkdir(path)
        path = os.path.normpath(path + safe_name(offer.get("name"), file[:16]))
    # A new folder keeps the sender's names away from existing files. A repeated fetch finds it by the id.
    part = f"{path}-{file[:16]}{PART_SUFFIX}"
    _check_unused(path)
    result = receiver.fetch(f"folder:{file}", part, options.timeout, on_progress)
    _print_skipped(screen, result.skipped)
    _check_unused(path)
    with file_errors(path):
        shutil.rmtree(os.path.join(part, STATE_DIRECTORY))
        os.rename(part, path)
    return path


def _check_unused(path: str) -> None:
    if os.path.lexists(path):
        raise FileError(f"{path} already exists, and was left unchanged. Give a new name after the invitation.")


def _report_outcome(receiver: Network, error: str) -> bool:
    """Return whether the sender has confirmed the report."""
    try:
        receiver.ask_any(error, topic=OUTCOME, timeout=1 if error else JOIN_TIMEOUT)
    except P2PError:
        return False
    return True


def _refuse(options: Namespace, mode: str, *names: str) -> None:
    for name in names:
        if (value := getattr(options, name)) is not None and value is not False:
            raise CommandLineError(f"--{name.replace('_', '-')} cannot be combined with {mode}")


@contextlib.contextmanager
def _as_command(screen: Screen) -> Iterator[contextlib.ExitStack]:
    """Stop the temporary peer and erase the bar at the end, also after SIGTERM. Convert errors to RequestRejected."""
    logger = logging.getLogger("twisted_p2p")
    try:
        with contextlib.ExitStack() as stack:
            stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.default_int_handler))
            stack.callback(logger.setLevel, logger.level)
            logger.setLevel(logging.ERROR)  # The warnings give advice for permanent peers.
            yield stack
    except (P2PError, TypeError, ValueError) as error:
        raise RequestRejected(str(error)) from None
    finally:
        screen.bar.end()


def _show_progress(screen: Screen, options: Namespace, progress: Progress) -> None:
    _print(screen, options, msgspec.structs.asdict(progress))
    screen.bar.show(progress.done, progress.size, size_text(progress.size), size_text)


def _print(screen: Screen, options: Namespace, event: dict[str, Any], *lines: str) -> None:
    if options.json:
        screen.print_json([event])
    elif lines:
        screen.print(lines)


def _print_skipped(screen: Screen, skipped: Mapping[str, str]) -> None:
    for path, reason in skipped.items():
        screen.print_error(f"Skipped {path}: {reason}.")
