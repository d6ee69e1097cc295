"""A private group of release 1.3.0 keeps its data and its members, and is protected once they are upgraded."""

import contextlib
import sqlite3
import sys
from pathlib import Path

import pytest

from tests.live.processes import TIMEOUT, Peers, Process, wait_until
from tests.released import RELEASES, unpack
from twisted_p2p import JoinError, Network

RELEASE = next(each for each in RELEASES if each.name == "1.3.0")
PROGRAM = """
import sys
from twisted_p2p import Network
with Network(data_dir=sys.argv[1], genesis=sys.argv[1] == "ann") as peer:
    for number, line in enumerate(sys.stdin):
        result = None
        exec(line)
        print(f"done {number}: {result}.", flush=True)
"""
"""Runs each line of its input."""


class ReleasedPeer:
    def __init__(self, peers: Peers, code: Path, name: str) -> None:
        command = "env", f"PYTHONPATH={code}", sys.executable, "-c", PROGRAM, name
        self.process: Process = peers.process(*command, name=name)
        self._calls = 0

    def run(self, line: str) -> str:
        """Run a line, and return the value that it has assigned to `result`."""
        prefix, self._calls = f"done {self._calls}: ", self._calls + 1
        self.process.say(line)
        wait_until(lambda: self.process.stdout.partition(prefix)[2].endswith(".\n"), line)
        return self.process.stdout.partition(prefix)[2].removesuffix(".\n")


def test_upgraded_founder_keeps_data_and_members_and_stays_apart_from_a_namesake(peers: Peers, tmp_path: Path) -> None:
    code = unpack(RELEASE / "code.tar.xz", tmp_path / "code")
    ann, bob = (ReleasedPeer(peers, code, name) for name in ("ann", "bob"))
    bob.run(f"peer.join_network('127.0.0.1', {ann.run('result = peer.port')}, timeout=60)")
    line = ann.run("g = peer.group('staff', private=True); g.join_network(); result = g.invite(name='bob')")
    bob.run(f"g = peer.group('staff'); g.join_network({line!r}); g.dictionary('pay')['account'] = 'secret'")
    wait_until(lambda: ann.run("result = g.dictionary('pay').get('account')") == "secret", "the write")
    for each in bob, ann:
        each.process.end_input()
        each.process.wait_end()

    with (
        Network(genesis=True, data_dir=peers.folder / "ann") as upgraded,
        Network(data_dir=peers.folder / "dan") as dan,
    ):
        dan.join_network(*upgraded.address, timeout=TIMEOUT)
        public = dan.group("staff")
        public.join_network(timeout=TIMEOUT)
        public.dictionary("pay")["x"] = 1
        founder = upgraded.group("staff", about={"room": "secret"})
        founder.join_network(timeout=TIMEOUT)
        with Network(data_dir=peers.folder / "bob") as returned:
            returned.join_network(*upgraded.address, timeout=TIMEOUT)
            member = returned.group("staff")
            member.join_network(timeout=TIMEOUT)
            founder.dictionary("pay")["new"] = "secret"
            wait_until(lambda: member.dictionary("pay").get("new") == "secret", "the new write")
            wait_until(lambda: "secret" in str(member.about(upgraded.id)), "the founder's metadata")
        with pytest.raises(JoinError, match="admits only invited peers"):
            public.join_network(founder.invite())
        assert dict(founder.dictionary("pay")) == {"account": "secret", "new": "secret"}
        assert "secret" not in str((public.peers, dict(public.dictionary("pay"))))
        public.join_network(founder.invite(name="dan"), timeout=TIMEOUT)
        public.dictionary("pay").when_complete(timeout=TIMEOUT)
        assert dict(public.dictionary("pay")) == {"account": "secret", "new": "secret"}


def test_moved_archive_of_the_release_creates_no_public_group(peers: Peers, tmp_path: Path) -> None:
    database = unpack(RELEASE / "archive.tar.xz", tmp_path / "old") / "archive.sqlite"
    with contextlib.closing(sqlite3.connect(database)) as connection, connection:
        connection.execute("UPDATE p2p_archive SET network = 'p2p-group/staff'")
    options = "--genesis", "--port", "0", "--data-dir", "new", "--group", "staff"
    archive = peers.process(sys.executable, "-m", "twisted_p2p", "archive", f"sqlite:///{database}", *options)
    archive.wait_output("does not record whether its history is private")
    listing = peers.process(sys.executable, "-m", "twisted_p2p", "group", "list", "--data-dir", "new")
    assert listing.wait_end() == 1 and "joining" in listing.stdout, listing.output
