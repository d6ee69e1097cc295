"""Restoring the backups, also those of earlier releases, in a network with an expelled peer, with real processes."""

import shutil
import signal
from pathlib import Path

import pytest

from tests.live.processes import HERE, Host, Peers, wait_until
from tests.live.security.live_members import P2P, NamedPeers
from tests.released import PREVIOUS, RELEASES, unpack


def released_host(name: str, folder: Path) -> Host:
    release = next(each for each in RELEASES if each.name == name)
    return Host(command=("env", f"PYTHONPATH={unpack(release / 'code.tar.xz', folder / 'code')}"))


def back_up(named: NamedPeers, name: str, folder: Path) -> None:
    named.stop(name)
    shutil.copytree(folder / name, folder / f"{name}.backup")


def restore(named: NamedPeers, name: str, folder: Path) -> None:
    named.stop(name)
    shutil.rmtree(folder / name)
    shutil.copytree(folder / f"{name}.backup", folder / name)


def expel_eve(named: NamedPeers) -> None:
    named.json("ann", "expel", "eve")
    named["eve"].wait("expelled")
    wait_until(lambda: "eve" not in named.members("carl"), "the expulsion at carl")


@pytest.mark.parametrize("release", ["1.1.0", "1.2.0"])
def test_founder_from_before_the_list_is_refused_until_it_follows_the_advice(
    peers: Peers, tmp_path: Path, release: str
) -> None:
    named, old = NamedPeers(peers), released_host(release, tmp_path)
    ann = named.begin(old).address
    named.start("carl", "--join", ann, host=old).wait("ready")
    back_up(named, "ann", tmp_path)
    named.stop("carl")
    named.begin()
    named.start("eve", "--join", named.invite("eve")).wait("ready")
    named.start("carl", "--join", named.invite())
    named.wait_for_commands("carl")
    expel_eve(named)
    key = shutil.copy(tmp_path / "ann" / "founder.key", tmp_path)

    restore(named, "ann", tmp_path)
    named.run("carl", "send", "while ann is away")
    named.start("ann", "--genesis").wait_output("has lost the member list")
    wait_until(lambda: "plain p2p invite" in named.run("ann", "status").stdout, "the advice in the status")
    assert "already has a member list" in named.run("ann", "invite", "dora").stderr
    named.stop("ann")
    shutil.copy(key, tmp_path / "ann")
    named.start("ann", "--join", named.invite(at="carl")).wait_messages("while ann is away")
    named.assert_shut_out("eve", "carl", "ann")
    assert not named["eve"].find("message")
    assert named.invite("dora")


def test_backups_with_an_outdated_list_catch_up_under_both_releases(peers: Peers, tmp_path: Path) -> None:
    named, old = NamedPeers(peers), released_host(PREVIOUS.name, tmp_path)
    named.begin(old)
    for name in ("bob", "eve"):
        named.start(name, "--join", named.invite(name), host=old).wait("ready")
    named.start("carl", "--join", named.invite("carl")).wait("ready")
    wait_until(lambda: len(named.members("bob")) == 4, "the complete list at bob")
    for name in ("ann", "bob"):
        back_up(named, name, tmp_path)
    named.start("bob", host=old)
    named.begin()
    named.wait_linked("ann", "carl", "eve")
    expel_eve(named)

    named.stop("carl")
    for name in ("ann", "bob"):
        restore(named, name, tmp_path)
    named.start("bob", "--join", named["eve"].address, host=old).wait_output("cannot confirm that both are members")
    named.start("carl")
    named.wait_for_commands("carl")
    named.run("carl", "send", "secret")
    named.start("ann", "--genesis").wait_messages("secret")
    named["bob"].wait_messages("secret")
    named.assert_shut_out("eve", "carl", "bob")
    assert not named["eve"].find("message")


@pytest.mark.parametrize("options", [(), ("--plaintext",)], ids=["tls", "plaintext"])
def test_expelled_peer_that_reaches_a_restored_member_first_reads_nothing(
    peers: Peers, tmp_path: Path, options: tuple[str, ...]
) -> None:
    named = NamedPeers(peers)
    named.begin(HERE, *options)
    for name in ("bob", "carl", "eve"):
        named.start(name, "--join", named.invite(name), *options).wait("ready")
    wait_until(lambda: len(named.members("bob")) == 4, "the complete list at bob")
    back_up(named, "bob", tmp_path)
    named.start("bob", *options)
    expel_eve(named)

    restore(named, "bob", tmp_path)
    for name in ("ann", "carl", "eve"):
        named[name].send_signal(signal.SIGSTOP)
    bob = named.start("bob", "--join", named["eve"].address, *options)
    bob.wait_output("Listening on")
    wait_until(lambda: named.run("bob", "status", "--json").stdout, "bob to accept commands")
    sending = peers.process(*P2P, "send", "secret", "--data-dir", "bob")
    named["eve"].send_signal(signal.SIGCONT)
    bob.wait_output("member list may be outdated")
    for name in ("ann", "carl"):
        named[name].send_signal(signal.SIGCONT)
    named.wait_linked("bob", "carl")
    sending.wait_end()
    named["carl"].wait_messages("secret")
    named.assert_shut_out("eve", "bob", "carl")
    assert not named["eve"].find("message")


def test_moved_founder_waits_in_its_network_and_group_until_the_operator_accepts(peers: Peers, tmp_path: Path) -> None:
    named = NamedPeers(peers)
    named.begin()
    named.start("bob", "--join", named.invite("bob")).wait("ready")
    named.wait_for_commands("bob")
    named.json("ann", "group", "join", "ops", "--private")
    named.json("bob", "group", "join", "ops", "--invitation", named.invite("bob", "--group", "ops"))
    named.stop("bob")
    # Each invitation puts the peers that have joined on the list at once.
    for where in ((), ("--group", "ops")):
        named.invite("carl", *where)
    back_up(named, "ann", tmp_path)
    shutil.rmtree(tmp_path / "ann")
    shutil.copytree(tmp_path / "ann.backup", tmp_path / "ann")
    named.start("ann", "--genesis")

    def accept(*where: str) -> None:
        remedy = " ".join(("p2p members --accept", *where))
        wait_until(lambda: remedy in named.run("ann", "doctor", *where).stdout, "the remedy")
        assert named.run("ann", "status", *where).popen.returncode == 1
        assert named.json("ann", "members", "--accept", *where) == [{"accepted": True}]
        assert named.invite("dora", *where)

    accept()
    named.wait_for_commands("ann")
    accept("--group", "ops")
