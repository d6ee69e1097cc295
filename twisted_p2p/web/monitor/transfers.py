"""Builds the response to `GET /api/transfers`, which the Files tab shows."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from twisted_p2p.core.folders.signed_versions import FOLDER_PREFIX
from twisted_p2p.net.file_traffic import MeasuredFlow, TrafficMeter
from twisted_p2p.nodes.node import Node, internals_of

if TYPE_CHECKING:
    from twisted_p2p.nodes.files.fetch_history import FetchRecord
    from twisted_p2p.nodes.wiring import NodeComponents

SHARED_MAX = 100
"""The maximum number of shared files and folders in a response."""
ID_DIGITS = 12
"""Only a prefix of each id is shown, because the whole id grants access to the content."""
_WHOLE_ID = re.compile("[0-9a-fA-F]{64,}")
_FOLDER_ERROR = "This folder has a problem. For the details, run p2p doctor on the peer's machine."
_ABSENT_ERROR = "The file is missing. It is offered again when it returns."


def describe_transfers(node: Node, search: str, is_owner: bool) -> dict[str, Any]:
    """Return the fetches, the traffic per peer, and the shared files and folders whose names contain `search`."""
    parts = internals_of(node)
    result = {"upload_limit": parts.upload_limit.rate, "running": 0, "matches": 0}
    if not parts.may_offer:  # Looking at the page must not load the code for files.
        return result | {"fetches": [], "shared": [], "peers": []}
    matches, shared = _find_shared(parts, search.casefold(), is_owner)
    return result | {
        "running": len(parts.files.history.running),
        "fetches": [_describe_fetch(record, is_owner) for record in parts.files.history.listed()],
        "matches": matches,
        "shared": shared,
        "peers": _describe_traffic(parts.serving.meter),
    }


def _without_ids(text: str) -> str:
    """Shorten the ids in a text. Programs often name a fetched file after its id."""
    return _WHOLE_ID.sub(lambda found: found[0][:ID_DIGITS] + "…", text)


def _entry(kind: str, file: str, name: str, path: str, error: str, is_owner: bool) -> dict[str, Any]:
    texts = {"name": _without_ids(name), "error": _without_ids(error)}
    texts |= {"path": path, "error": error} if is_owner else {}
    # A path may contain undecodable bytes, which JSON cannot represent.
    sendable = {field: text.encode(errors="replace").decode() for field, text in texts.items()}
    return {"kind": kind, "id": file.removeprefix(FOLDER_PREFIX)[:ID_DIGITS], **sendable}


def _describe_fetch(record: FetchRecord, is_owner: bool) -> dict[str, Any]:
    error, progress = record.error if is_owner else record.public_error, record.progress
    entry = _entry(record.kind, record.file, record.name, record.path, error, is_owner)
    entry |= {"state": record.state, "map": record.piece_map()}
    return (
        entry if progress is None else entry | {"done": progress.done, "size": progress.size, "peers": progress.peers}
    )


def _find_shared(parts: NodeComponents, search: str, is_owner: bool) -> tuple[int, list[dict[str, Any]]]:
    """Return the number of matches, and the first ones: folders, missing files, and then the newest files."""

    def matches(name: str) -> bool:
        # Searching the whole name would reveal an id digit by digit.
        return not search or search in _without_ids(name).casefold()

    folders = [each for each in parts.folders.shared if each.get("served", True)]
    folders = [each for each in folders if matches(each.get("name", ""))]
    absent = [each for each in parts.serving.absent() if matches(each.name)]
    files = [*absent, *(each for each in parts.serving.cached_complete_offers()[::-1] if matches(each.name))]
    entries = []
    for folder in folders[:SHARED_MAX]:
        error = folder["status"]["error"]
        error = error if is_owner or not error else _FOLDER_ERROR
        entry = _entry("folder", folder["folder"], folder.get("name", ""), folder["path"], error, is_owner)
        entries.append(entry | {"size": folder["size"], "files": folder["files"]})
    for number, offer in enumerate(files[: SHARED_MAX - len(entries)]):
        error = _ABSENT_ERROR if number < len(absent) else ""
        entry = _entry("file", offer.manifest.id, offer.name, getattr(offer, "path", ""), error, is_owner)
        entries.append(entry | {"size": offer.manifest.size})
    return len(folders) + len(files), entries


def _describe_traffic(meter: TrafficMeter) -> list[dict[str, Any]]:
    now, idle, peers = meter.clock.seconds(), MeasuredFlow(), []
    for peer in sorted({*meter.sent, *meter.received}):
        sent, received = meter.sent.get(peer, idle), meter.received.get(peer, idle)
        rates = {"up": round(sent.rate(now)), "down": round(received.rate(now))}
        peers.append({"peer": peer, "sent": sent.total, "received": received.total, **rates})
    return peers
