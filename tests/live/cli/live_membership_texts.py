"""What a user reads about a peer that is cut off from its network, or whose network has no founder."""

import sys
from pathlib import Path

import pytest

from tests.live.patient import PATIENT
from tests.live.processes import Peers, free_port
from twisted_p2p import MembershipError, Network


def test_former_member_cannot_reach_its_network_and_a_new_peer_has_not_joined(peers: Peers, tmp_path: Path) -> None:
    port = free_port()
    with Network(port=port, genesis=True) as server, Network(data_dir=tmp_path / "former") as member:
        member.join_network(*server.address)
        server.who_has(server.broadcast("hello"))
    for name, text in ("former", "cannot reach the network p2p"), ("new", "has not joined the network p2p"):
        with Network(config=PATIENT, data_dir=tmp_path / name, join=[f"127.0.0.1:{port}"]):
            for command in "status", "doctor":
                process = peers.process(sys.executable, "-m", "twisted_p2p", command, "--data-dir", name)
                assert (process.wait_end(), text in process.stdout.splitlines()[0]) == (1, True), process.output


def test_error_of_a_first_peer_that_is_no_genesis_begins_with_the_remedy(tmp_path: Path) -> None:
    with Network(data_dir=tmp_path / "ann") as ann, Network() as bob:
        bob.join_network(*ann.address)
        with pytest.raises(MembershipError, match=r"^Restart the network's first peer with --genesis"):
            ann.invite(name="carol")
