"""Discovery and invitations on real interfaces, where two LANs have the same subnet and differ only in their router."""

import re

import attrs
import pytest

from tests.live.net.live_joining import lab, p2p, run
from tests.live.netlab import ip
from twisted_p2p import Network
from twisted_p2p.core.invitation import Invitation, read_invitation

__all__ = ["lab"]


def invitation(peers, host, data_dir):
    inviting = p2p(peers, host, "invite", "--data-dir", data_dir)
    assert inviting.wait_end() == 0, inviting.output
    return re.search(r"p2p:\w+", inviting.stdout)[0]


def test_peer_on_a_foreign_lan_stays_apart_until_the_lan_is_trusted(lab, peers):
    (in_cafe, beside_it), (usual_place,) = lab.lans
    options = "--lan", "--data-dir", str(peers.folder / "laptop")
    laptop = run(peers, usual_place, *options)
    laptop.wait_output("No other peer was found")
    friend = run(peers, usual_place, "--lan")
    friend.wait_output("Joined the network")
    assert (friend.stop(), laptop.stop()) == (0, 0)

    unrelated = run(peers, beside_it, "--lan")
    laptop = run(peers, in_cafe, *options)
    laptop.wait_output("--trust-lan")
    unrelated.wait_output("To join that network anyway")
    assert laptop.stop() == 0
    assert " joined (" not in unrelated.stdout

    run(peers, in_cafe, *options, "--trust-lan")
    unrelated.wait_output(f"joined ({in_cafe.address}:")


def test_invitation_works_after_the_inviter_has_a_new_address(lab, peers):
    ann, bob = lab.lans[0]
    data_dir = str(peers.folder / "ann")
    inviter = run(peers, ann, "--genesis", "--lan", "--data-dir", data_dir)
    inviter.wait_output("is up")
    line = invitation(peers, ann, data_dir)
    ip("-n", ann.command[-1], "address", "delete", f"{ann.address}/24", "dev", "eth0")
    ip("-n", ann.command[-1], "address", "add", "192.168.7.77/24", "dev", "eth0")
    newcomer = run(peers, bob, "--join", "-")
    newcomer.say(f"“{line[:40]}", f"{line[40:]}”")
    newcomer.wait_output("Joined the network p2p: 2 peers")


def test_doctor_fails_only_if_all_addresses_of_an_invitation_fail(lab, peers):
    ann, bob = lab.lans[0]
    data_dir = str(peers.folder / "ann")
    inviter = run(peers, ann, "--genesis", "--lan", "--data-dir", data_dir)
    inviter.wait_output("is up")
    working = read_invitation(invitation(peers, ann, data_dir))
    dead = [("127.0.0.1", port) for port in range(1, 10)]
    for addresses, code in (([*dead, *working.addresses], 0), (dead, 1)):
        doctor = p2p(peers, bob, "doctor", "--join", attrs.evolve(working, addresses=addresses).line())
        assert doctor.wait_end() == code, doctor.output


def test_invalid_timeout_does_not_apply_the_invitation():
    with Network() as peer:
        with pytest.raises((TypeError, ValueError)):
            peer.join_network(Invitation([("127.0.0.1", 1)], "club", b"k" * 32).line(), timeout="soon")
        assert read_invitation(peer.invite()).network == "p2p"
