"""The fuzz target for folder manifests: whatever they contain, a fetch stays in its target and keeps local files."""

import contextlib
import os
import sys
import tempfile
from pathlib import Path

from tests.nodes.folders.trees import apply_manifest, manifest_for, write_tree
from twisted_p2p.core.folders.batches import MAX_BATCH_BYTES, parse_batch
from twisted_p2p.core.folders.differences import BlockPart
from twisted_p2p.core.folders.manifest import EXTENDED_HEADER, HEADER, FolderManifest
from twisted_p2p.errors import FileError

CONTENTS = [b"", b"published"]
LOCAL = {"mine": b"local file", "dir/mine": b"local file in a directory"}
_ENTRIES = manifest_for({f"{number}": bytes(2**19 * (number % 2)) for number in range(8)}).entries
_MANIFEST = FolderManifest.of(_ENTRIES).data


def fuzz_folder(data: bytes) -> None:
    """Apply each part of the input, up to a form feed, as a manifest: as it is, as paths, and as links."""
    batch = parse_batch(_ENTRIES, data.decode("latin-1"))
    assert batch is None or sum(entry.size for entry in batch) <= MAX_BATCH_BYTES
    blocks = BlockPart.parse(data.decode("latin-1"), len(_MANIFEST))
    assert blocks is None or len(blocks.read(_MANIFEST)) == blocks.size <= 2**17
    with tempfile.TemporaryDirectory() as name:
        base = Path(name)
        target, outside = base / "target", base / "outside"
        write_tree(target, LOCAL)
        write_tree(outside, {"file": b"outside"})
        if sys.platform != "win32":
            (target / "link").symlink_to(outside)
        for part in data.split(b"\f")[:3]:
            paths = part.decode(errors="replace").splitlines()
            listed = manifest_for({path: CONTENTS[len(path) % 2] for path in paths}).data
            directories = manifest_for(dict.fromkeys(filter(None, (path.rpartition("/")[0] for path in paths[::2]))))
            linked = FolderManifest.of(directories.entries, dict(zip(paths[::2], paths[1::2], strict=False))).data
            for encoded in (HEADER + part, EXTENDED_HEADER + part, linked, listed):
                with contextlib.suppress(FileError):
                    apply_manifest(target, encoded, CONTENTS, delete=True)
        assert sorted(os.listdir(base)) == ["outside", "target"]
        assert os.listdir(outside) == ["file"] and (outside / "file").read_bytes() == b"outside"
        found = [Path(folder, file) for folder, _, files in os.walk(target) for file in files]
        kept = {path.read_bytes() for path in found if not path.is_symlink()}
        assert kept >= {*LOCAL.values()}
