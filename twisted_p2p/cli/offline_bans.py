"""Lists and lifts the bans stored in the data directory of a stopped peer.

Used by `p2p bans --data-dir DIR` and by `python -m twisted_p2p.cli.offline_bans DIR`.
"""

import argparse
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from twisted_p2p.errors import DataDirError
from twisted_p2p.run.redaction import redact
from twisted_p2p.store.bans import BansFile, format_ban
from twisted_p2p.store.datadir import DataDir
from twisted_p2p.store.dir_lock import lock_holder_pid
from twisted_p2p.store.path_validation import BadPath, find_data_dir, shown_path
from twisted_p2p.store.presence import may_be_present

_DESCRIPTION = "List or lift the bans in a peer's data directory. Equivalent to p2p bans --data-dir DIR."


def stored_bans(folder: Path) -> list[dict[str, Any]]:
    """Return the unexpired bans in the format of `GET /api/bans`. Raises DataDirError."""
    now = time.time()
    return [
        {"whom": ban.subject, "until": ban.until, "reason": ban.reason}
        for ban in _open_bans_file(folder).read()
        if ban.until > now
    ]


def lift_stored(folder: Path, whom: str) -> bool:
    """Lift a ban and return whether it existed. Raises DataDirError."""
    return _open_bans_file(folder).lift(whom)


def main(argv: Sequence[str] | None = None) -> int:
    """Run `python -m twisted_p2p.cli.offline_bans`, and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m twisted_p2p.cli.offline_bans", description=_DESCRIPTION)
    parser.add_argument("data_dir", help="the peer's data directory")
    parser.add_argument(
        "--lift", metavar="SUBJECT", action="append", default=[], help="lift the ban on this peer id or address"
    )
    words = [*(sys.argv[1:] if argv is None else argv)]
    options, unknown = parser.parse_known_args(words)
    if unknown:
        parser.error(redact(f"Unexpected argument {unknown[0]!r}.", words))
    try:
        folder = Path(find_data_dir(options.data_dir))
        return _show(folder) if not options.lift else _lift(folder, options.lift)
    except (BadPath, DataDirError) as error:
        print(redact(str(error), words), file=sys.stderr)
        return 1


def _open_bans_file(folder: Path) -> BansFile:
    if not may_be_present(folder / "version"):
        raise DataDirError(f"{shown_path(folder)} is not a peer's data directory. Check the path.")
    return BansFile(DataDir.bans_path(folder))


def _show(folder: Path) -> int:
    now = time.time()
    for ban in _open_bans_file(folder).read():
        if ban.until > now:
            print(format_ban(ban))
    return 0


def _lift(folder: Path, subjects: Sequence[str]) -> int:
    file, missing = _open_bans_file(folder), False
    for subject in subjects:
        if not file.lift(subject):
            print(redact(f"{subject} is not banned.", subjects), file=sys.stderr)
            missing = True
    holder = lock_holder_pid(folder)
    if holder:
        print(f"The peer is running. To apply the change now, run: kill -HUP {holder}")
    return int(missing)


if __name__ == "__main__":
    sys.exit(main())
