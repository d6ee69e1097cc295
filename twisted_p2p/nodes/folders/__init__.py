"""Folder sharing between peers: publishing versions of a directory tree, and fetching them.

`core/folders` validates manifests and signed versions, and finds the differences between manifests; this package
publishes and transfers them. In `store/folders`, `scanning.py` scans a source with a hash cache, and
`apply_manifest.py` updates a target with the journal of `target_state.py`. It uses `update_plan.py` for the comparison,
`local_content.py` for content that needs no download, and `switch.py`, with `renames.py` and `deletions.py`, for the
step after the download. Only `file_updates.py` replaces, moves or deletes a target's files.

In this package, `update_run.py` takes an update through those stages, `settling.py` decides when a watcher publishes,
and `following.py` runs an entry `[[follow]]`.
"""
