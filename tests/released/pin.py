"""Snapshot the API and data formats of a commit, so that later versions can be tested against them.

    python -m tests.released.pin COMMIT [--name FOLDER]

A new folder next to this file receives the commit's code, its API surface, the data directory and events of a peer that
was killed while running, and the database of an archive. By default, the folder is named after the commit's version.
Its API surface and its pickles replace those of the previous release.
"""

import argparse
import configparser
import contextlib
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.live.processes import Host, Peers, wait_until
from tests.live.security.live_bans import violate_protocol
from tests.released import HERE, RELEASES, pack, unpack
from twisted_p2p.store.identity import Ed25519Signer

CODE = ("twisted_p2p", "twisted", "setup.cfg")
PEER = (*CODE, ":!twisted_p2p/sim", ":!twisted_p2p/testing.py")
"""The paths that are needed to run a peer."""


def export(commit: str, folder: Path, what: Sequence[str]) -> None:
    """Extract files of a commit into a folder."""
    with tempfile.NamedTemporaryFile(suffix=".tar") as file:
        subprocess.run(["git", "archive", "--output", file.name, commit, *what], cwd=HERE.parents[1], check=True)
        unpack(Path(file.name), folder)


def record(code: Path, folder: Path) -> None:
    """Let two peers of that code exchange messages, kill one, and copy its data and events into `folder`."""
    host = Host(command=("env", f"PYTHONPATH={code}"))
    with tempfile.TemporaryDirectory() as scratch:
        peers = Peers(Path(scratch))
        try:
            genesis = peers.genesis("--plaintext", "--ephemeral", host=host)
            data = Path(scratch, "data")
            peer = peers.peer("--plaintext", "--data-dir", str(data), join=genesis, name="peer", host=host)
            genesis.wait("joined", peer=peer.peer)
            signer = Ed25519Signer()
            for number in range(3):
                violate_protocol(peer, signer)
                genesis.say(f"{number} from the genesis")
                peer.wait_messages(f"{number} from the genesis")
                peer.say(f"{number} from the peer")
                genesis.wait_messages(f"{number} from the peer")
            peer.send_signal(signal.SIGKILL)
            peer.wait_end()
            shutil.copytree(data, folder / "data", ignore=shutil.ignore_patterns("control"))
            shutil.copy(peer.events_path, folder / "events")
        finally:
            peers.destroy()


def record_archive(code: Path, folder: Path) -> None:
    """Let an archive of that code store some messages, kill it, and copy its database into `folder`."""
    host = Host(command=("env", f"PYTHONPATH={code}"))
    with tempfile.TemporaryDirectory() as scratch:
        peers = Peers(Path(scratch))
        try:
            genesis = peers.genesis(host=host)
            words = ["archive", "--data-dir", "data", "--join", genesis.address]
            archive = peers.process("env", f"PYTHONPATH={code}", sys.executable, "-m", "twisted_p2p", *words)
            archive.wait_output("Archiving all messages")
            genesis.say(*(f"{number} from the genesis" for number in range(3)))
            file = Path(scratch, "data", "archive.sqlite")
            with contextlib.closing(sqlite3.connect(file)) as database:
                there = "SELECT count(*) FROM p2p_messages"
                wait_until(lambda: database.execute(there).fetchone() == (3,), "three messages in the archive")
                archive.send_signal(signal.SIGKILL)
                archive.wait_end()
                with contextlib.closing(sqlite3.connect(folder / file.name)) as copy:
                    database.backup(copy)
        finally:
            peers.destroy()


def main() -> None:
    """Write the snapshot of a release."""
    parser = argparse.ArgumentParser(prog="python -m tests.released.pin", description=__doc__.partition("\n")[0])
    parser.add_argument("commit", help="the git commit or tag of the release")
    parser.add_argument("--name", help="the folder name, if the commit has the same version as an earlier release")
    words = parser.parse_args()
    commit = words.commit
    with tempfile.TemporaryDirectory() as scratch:
        code, peer, left = (Path(scratch, name) for name in ("code", "peer", "left"))
        export(commit, code, CODE)
        export(commit, peer, PEER)
        metadata = configparser.ConfigParser()
        metadata.read(code / "setup.cfg")
        release = HERE / (words.name or metadata["metadata"]["version"])
        release.mkdir()  # fails if it exists: a published snapshot must never change
        pack(release / "code.tar.xz", peer)
        environment = os.environ | {"PYTHONPATH": str(code)}
        for script, name in ("surface.py", "surface.json"), ("pickles.py", "values.pickle"):
            output = subprocess.check_output([sys.executable, str(HERE / script)], cwd=code, env=environment)
            (release / name).write_bytes(output)
            for earlier in RELEASES:
                (earlier / name).unlink(missing_ok=True)
        left.mkdir()
        record(code, left)
        pack(release / "left.tar.xz", left)
        database = Path(scratch, "archive")
        database.mkdir()
        record_archive(code, database)
        pack(release / "archive.tar.xz", database)
    print(f"The release was saved in {release}.")


if __name__ == "__main__":
    main()
