"""A fetch is killed when it has replaced half of the files, and the same or another release continues it."""

import json
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import twisted_p2p
from tests.live.processes import TIMEOUT, Peers
from tests.nodes.folders.trees import read_files, write_tree
from tests.released import RELEASES, SUPPORTED, unpack

COUNT, KILLED = 20, 9
PROGRAM = f"""
import json, os, sys
from twisted_p2p import Network

port, target, last = sys.argv[1:]
replace = os.replace

def replace_and_exit(old, new):
    replace(old, new)
    if os.path.basename(new) == last:
        os._exit({KILLED})

os.replace = replace_and_exit
with Network() as network:
    network.join_network("127.0.0.1", int(port))
    result = network.fetch("project/", target, delete=True, timeout={TIMEOUT})
print(json.dumps({{"conflicts": result.conflicts, "transferred": result.transferred}}))
"""
PUBLISHER = """
import sys
from twisted_p2p import Network
with Network(genesis=True) as network:
    for number, _ in enumerate(sys.stdin, 1):
        network.share(sys.argv[1])
        print(network.port, "shared", number, flush=True)
"""
"""Shares a folder for each line of input. It runs a release that accepts the peers of both other versions."""


def version(number: int) -> dict[str, bytes]:
    rng = random.Random(number)
    changed = {f"file{index:02}": rng.randbytes(100) for index in range(COUNT)}
    return changed | {f"renamed{number}": b"same", f"only{number}/file": rng.randbytes(100)}


@pytest.mark.parametrize(("killed", "resuming"), [("1.10.0", "current"), ("current", "current"), ("current", "1.10.0")])
def test_half_updated_target_is_completed(peers: Peers, tmp_path: Path, killed: str, resuming: str) -> None:
    release = next(each for each in RELEASES if each.name == "1.10.0")
    code = {
        "1.10.0": unpack(release / "code.tar.xz", tmp_path / "code"),
        "current": Path(twisted_p2p.__file__).parent.parent,
    }
    source, target = tmp_path / "project", tmp_path / "copy"
    bridge = unpack(SUPPORTED[0] / "code.tar.xz", tmp_path / "bridge")
    publisher = peers.process("env", f"PYTHONPATH={bridge}", sys.executable, "-c", PUBLISHER, str(source))

    def fetch(name: str, last: str = "") -> subprocess.CompletedProcess[str]:
        command = sys.executable, "-c", PROGRAM, publisher.stdout.split()[0], str(target), last
        environment = os.environ | {"PYTHONPATH": str(code[name])}
        return subprocess.run(
            command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, encoding="utf-8", timeout=2 * TIMEOUT
        )

    write_tree(source, version(1))
    publisher.say("")
    publisher.wait_output("shared 1")
    assert fetch(killed).returncode == 0
    shutil.rmtree(source)
    write_tree(source, version(2))
    publisher.say("")
    publisher.wait_output("shared 2")
    assert fetch(killed, last="file09").returncode == KILLED
    left = read_files(target)
    assert (left["file09"], left["file10"]) == (version(2)["file09"], version(1)["file10"])
    # Release 1.10.0 has moved the renamed file at the start. A switch removes the old name after the replacements.
    assert ("renamed1" in left) == (killed == "current")
    write_tree(target, {"file15": b"mine"})
    assert json.loads(fetch(resuming).stdout) == {"conflicts": {"file15": "file15.conflict-1"}, "transferred": 0}
    assert read_files(target) == version(2) | {"file15.conflict-1": b"mine"}
    assert (target / "renamed2").stat().st_nlink == 1
    assert not (target / ".p2p-sync" / "staging").exists()
