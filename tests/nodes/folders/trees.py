"""Helpers that build, read and compare directory trees, and apply a manifest without a network."""

import os
from collections.abc import Mapping
from pathlib import Path

from twisted_p2p.core.folders.manifest import STATE_DIRECTORY, FolderEntry, FolderManifest
from twisted_p2p.store.folders.apply_manifest import FolderUpdate, open_target
from twisted_p2p.store.folders.change_report import FolderResult
from twisted_p2p.store.folders.file_hashing import Steps, manifest_of
from twisted_p2p.store.folders.path_rules import PathRules
from twisted_p2p.store.folders.target_state import TargetState

Tree = Mapping[str, bytes | None]
"""The content of each file by path. None is a directory."""
LINK = b"link:"
"""Followed by its target, this is the content of a symbolic link in `read_tree`."""


def write_tree(root: Path, tree: Tree) -> None:
    """Create or overwrite files and directories."""
    for path, content in tree.items():
        (root / path if content is None else (root / path).parent).mkdir(parents=True, exist_ok=True)
        if content is not None:
            (root / path).write_bytes(content)


def read_tree(root: Path) -> dict[str, bytes | None]:
    """Return the files and directories below `root`, without the state directory."""
    paths = {path.relative_to(root).as_posix(): path for path in root.rglob("*")}
    return {
        name: LINK + os.fsencode(os.readlink(path))
        if path.is_symlink()
        else None
        if path.is_dir()
        else path.read_bytes()
        for name, path in sorted(paths.items())
        if STATE_DIRECTORY not in name.split("/")
    }


def read_files(root: Path) -> dict[str, bytes]:
    """Return the files below `root`, without the state directory."""
    return {path: content for path, content in read_tree(root).items() if content is not None}


def metadata(path: Path) -> tuple[int, int]:
    """Return the mtime and the owner's executable bit."""
    found = os.stat(path)
    return found.st_mtime_ns, found.st_mode & 0o100


def finish[T](steps: Steps[T]) -> T:
    """Run all steps of a disk operation."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result


def manifest_for(tree: Tree) -> FolderManifest:
    """Encode a tree of small files as a manifest, without validating it."""
    parents = {path[:at]: None for path in tree for at, char in enumerate(path) if char == "/"}
    return FolderManifest.of(
        FolderEntry(path) if content is None else FolderEntry(path, manifest_of(content).id, len(content), 10**18)
        for path, content in {**parents, **tree}.items()
    )


def apply_manifest(
    root: Path, data: bytes, contents: list[bytes], delete: bool = False, rules: PathRules | None = None
) -> FolderResult:
    """Validate an encoded manifest, and apply it to a target. Raises FileError."""
    manifest, by_id = FolderManifest.parse(data), {manifest_of(content).id: content for content in contents}
    state, result = TargetState(str(root)), FolderResult(str(root))
    try:
        open_target(state, is_dry_run=False)
        if rules is not None:
            state.rules = rules
            state.load()
        update = FolderUpdate(state, manifest, result, delete)
        finish(update.compare())
        finish(update.prepare())
        for file, indexes in [*update.missing.items()]:
            if file in by_id and len(by_id[file]) == manifest.entries[indexes[0]].size:
                finish(update.store_batch(indexes[:1], by_id[file]))
        finish(update.finish("unavailable"))
    finally:
        state.close()
    return result


def apply_tree(root: Path, tree: Tree, delete: bool = False, rules: PathRules | None = None) -> FolderResult:
    """Apply the manifest of a tree to a target. Raises FileError."""
    contents = [content for content in tree.values() if content is not None]
    return apply_manifest(root, manifest_for(tree).data, contents, delete, rules)
