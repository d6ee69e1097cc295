"""Tests groups on real sockets and disks, through `Network` and `AsyncNetwork`."""

import asyncio
import shutil
import subprocess
import sys
import time
from pathlib import Path
from queue import Queue

import pytest

from tests.live.manual.live_examples import DOCS, page_block
from tests.live.natlab import available
from tests.live.net.live_nat import Internet
from tests.live.net.live_nat import internet as internet  # a fixture
from tests.live.network import LiveNetwork
from tests.live.processes import Host, Peers
from tests.released import PREVIOUS, unpack
from twisted_p2p import AsyncNetwork, FileError, JoinError, Message, Network, NoAnswer, NotRunning

DEADLINE = 60.0
MEMBER_BEHIND_NAT = """
import sys
from twisted_p2p import Network

with Network(sys.argv[1], network=sys.argv[3]) as peer:
    peer.join_network(sys.argv[2], timeout=120)
    video = peer.group("video")
    video.on_message(lambda message: print(f"received {message.value.count(7)} bytes", flush=True))
    video.join_network(timeout=120)
    print("joined", flush=True)
    for line in sys.stdin:
        video.broadcast(bytes([7]) * int(line))
"""


def test_example_of_the_guide_prints_what_its_comment_says() -> None:
    program = page_block(DOCS / "guides/groups.md")
    printed = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=2 * DEADLINE).strip()
    assert printed.startswith("b'") and f"# {printed}" in program


def test_no_file_or_folder_passes_between_a_private_group_and_a_namesake(tmp_path: Path) -> None:
    with Network(data_dir=tmp_path / "ann", genesis=True) as ann, Network(data_dir=tmp_path / "cat") as cat:
        cat.join_network(*ann.address, timeout=DEADLINE)
        with ann.group("staff", private=True) as founder:
            founder.join_network(timeout=DEADLINE)
        time.sleep(3)  # until the founder's record no longer advertises the group
        public, private = cat.group("staff:public"), ann.group("staff")
        offers = {}
        for name, group in (("public", public), ("private", private)):
            group.join_network(timeout=DEADLINE)
            (tmp_path / name).mkdir()
            (tmp_path / name / "file").write_text(name)
            offers[name] = group.share(tmp_path / name / "file"), group.share(tmp_path / name), f"{name}/"
        assert [each.private for each in (*cat.groups, *ann.groups)] == [False, True]
        for reader, name in ((public, "private"), (cat, "private"), (private, "public")):
            for offer in offers[name]:
                with pytest.raises((NoAnswer, FileError)):
                    reader.fetch(offer, tmp_path / "copy", timeout=0.3)
        assert private.fetch(offers["private"][0], timeout=DEADLINE) == b"private"


def test_private_group_delivers_persists_and_fails_closed(tmp_path: Path) -> None:
    received = Queue[Message]()
    with Network(data_dir=tmp_path / "ann", genesis=True) as ann, Network(data_dir=tmp_path / "bob") as bob:
        bob.join_network(*ann.address, timeout=DEADLINE)
        founder, member = ann.group("staff", private=True), bob.group("staff", private=True)
        founder.join_network(timeout=DEADLINE)
        member.join_network(founder.invite(name="bob"), timeout=DEADLINE)
        content = bytes(range(256)) * 12_000
        assert member.fetch(founder.share(content), timeout=DEADLINE) == content

        member.stop()
        founder.broadcast("while away")
        member = bob.group("staff")
        member.on_message(received.put)
        member.join_network(timeout=DEADLINE)
        assert received.get(timeout=DEADLINE).value == "while away"
        assert [(each.name, each.private) for each in bob.groups] == [("staff", True)]
        assert not (tmp_path / "bob/groups/staff/key").exists()

        member.stop()
        shutil.move(tmp_path / "bob/groups/staff", tmp_path / "backup")
        with pytest.raises(JoinError, match="lost the member list"):
            bob.group("staff", private=True).join_network(timeout=DEADLINE)

        bob.group("staff").join_network(founder.invite(), timeout=DEADLINE)

        bob.group("staff").stop()
        founder.expel("bob")
        shutil.rmtree(tmp_path / "bob/groups/staff")
        shutil.move(tmp_path / "backup", tmp_path / "bob/groups/staff")
        with pytest.raises(JoinError, match="expelled"):
            bob.group("staff").join_network(timeout=DEADLINE)
    with pytest.raises(NotRunning):
        founder.broadcast("after the peer has stopped")


def test_private_group_waits_after_a_rollback_and_its_founder_returns_from_its_keys(tmp_path: Path) -> None:
    with Network(data_dir=tmp_path / "bob", genesis=True) as bob:
        with Network(data_dir=tmp_path / "ann") as ann:
            ann.join_network(*bob.address, timeout=DEADLINE)
            founder, member = ann.group("staff", private=True), bob.group("staff")
            founder.join_network(timeout=DEADLINE)
            member.join_network(founder.invite(name="bob"), timeout=DEADLINE)
        (tmp_path / "keys/groups/staff").mkdir(mode=0o700, parents=True)
        for file in ("key", "groups/staff/founder.key"):
            shutil.copy2(tmp_path / "ann" / file, tmp_path / "keys" / file)
        with Network(data_dir=tmp_path / "keys") as ann:
            ann.join_network(*bob.address, timeout=DEADLINE)
            founder = ann.group("staff", private=True)
            founder.join_network(member.invite(), timeout=DEADLINE)
            founder.invite(name="cat")

    (tmp_path / "bob/marker").unlink()
    with Network(data_dir=tmp_path / "bob", genesis=True) as bob:
        assert bob.group("staff").accept_member_list()


def test_member_of_a_namesake_can_follow_the_advice_of_its_refusal(tmp_path: Path) -> None:
    with Network(data_dir=tmp_path / "ann", genesis=True) as ann, Network(data_dir=tmp_path / "bob") as bob:
        bob.join_network(*ann.address, timeout=DEADLINE)
        with bob.group("staff", private=True) as namesake:
            namesake.join_network(timeout=DEADLINE)
        founder = ann.group("staff", private=True)
        founder.join_network(timeout=DEADLINE)
        line = founder.invite(name="bob")
        with bob.group("staff") as namesake, pytest.raises(JoinError, match="move groups/staff"):
            namesake.join_network(line, timeout=DEADLINE)
        shutil.rmtree(tmp_path / "bob/groups/staff")
        bob.group("staff").join_network(line, timeout=DEADLINE)
        assert [(each.state, each.members) for each in bob.groups] == [("joined", 2)]


def test_group_that_was_private_never_becomes_public_or_gets_a_second_founder(tmp_path: Path) -> None:
    with Network(data_dir=tmp_path) as ann, pytest.raises(JoinError, match="not joined the main network"):
        ann.group("staff", private=True).join_network(timeout=0.1)
    with Network(data_dir=tmp_path, genesis=True) as ann:
        with ann.group("staff", private=True) as staff:
            staff.join_network(timeout=DEADLINE)
        with pytest.raises(ValueError, match="cannot be ephemeral"):
            ann.group("staff", ephemeral=True)

        for is_private in (False, True):
            shutil.rmtree(tmp_path / "groups")
            with (
                ann.group("staff", private=is_private) as staff,
                pytest.raises(JoinError, match="lost the member list"),
            ):
                staff.join_network(timeout=DEADLINE)

        (tmp_path / "private-groups/staff").unlink()
        ann.group("staff:public").join_network(timeout=DEADLINE)
        assert [(each.state, each.private) for each in ann.groups] == [("joined", False)]


def test_ephemeral_group_of_async_peers_writes_nothing(tmp_path: Path) -> None:
    async def main() -> None:
        received = asyncio.Queue[Message]()
        async with AsyncNetwork(data_dir=tmp_path, genesis=True) as ann, AsyncNetwork() as bob:
            await bob.join_network(*ann.address, timeout=DEADLINE)
            camera, viewer = await ann.group("video", ephemeral=True), await bob.group("video", ephemeral=True)
            joined = asyncio.Event()
            camera.on_change(lambda changed: changed.peer == bob.id and joined.set())
            viewer.on_message(received.put)
            await camera.join_network(timeout=DEADLINE)
            await viewer.join_network(timeout=DEADLINE)
            await asyncio.wait_for(joined.wait(), DEADLINE)
            await camera.broadcast(b"frame")
            assert (await asyncio.wait_for(received.get(), DEADLINE)).value == b"frame"
            with pytest.raises(ValueError, match="data_dir"):
                await bob.group("staff", private=True)

    asyncio.run(main())
    assert not (tmp_path / "groups").exists()


def test_members_behind_symmetric_nat_meet_through_a_relay_outside_their_group(
    internet: Internet, network: LiveNetwork, peers: Peers, tmp_path: Path
) -> None:
    """Hole punching cannot succeed, so the trunk is a circuit of the only public peer, a released one."""
    code, lab = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code"), internet(1, [1, 1])
    public = lab.public[0]
    old = Host(public.address, (*public.command, "env", f"PYTHONPATH={code}"), public.options)
    relay = network.start("--genesis", "--open", host=old)
    relay.wait("ready")
    members = []
    for home, (host,) in enumerate(lab.lans):
        lab.make_symmetric(home)
        members.append(
            peers.process(
                *host.command, sys.executable, "-c", MEMBER_BEHIND_NAT, host.address, relay.address, network.name
            )
        )
    for member in members:
        member.wait_output("joined", 2 * DEADLINE)
    for sender, receiver in (members, members[::-1]):
        sender.say("200000")
        receiver.wait_output("received 200000 bytes", 2 * DEADLINE)
    assert not relay.find("message")


def test_requests_beside_bulk_data_on_a_slow_path_are_answered_and_measured(tmp_path: Path) -> None:
    """The benchmark fails if a message is lost. Its bulk messages are long enough for most requests to be inserted."""
    if why_not := available():
        pytest.skip(why_not)
    page = Path(shutil.copy(DOCS / "development/measurements.md", tmp_path))
    options = ["--cases", "request", "--seconds", "1", "--size", "250000", "--write", f"{page}:overtaking"]
    subprocess.run([sys.executable, "-m", "tests.bench.overtaking", *options], cwd=DOCS.parent, check=True, timeout=600)
    table = page.read_text().partition("<!-- overtaking: begin -->")[2].partition("<!-- overtaking: end -->")[0]
    assert table.count("| a ") == table.count("| a request in the main network |") == 1


def test_benchmark_rewrites_its_table_in_the_manual(tmp_path: Path) -> None:
    if why_not := available():
        pytest.skip(why_not)
    page = Path(shutil.copy(DOCS / "development/measurements.md", tmp_path))
    options = [
        "--cases",
        "member",
        "--rounds",
        "1",
        "--scale",
        "0.01",
        "--max-spread",
        "inf",
        "--write",
        f"{page}:groups",
    ]
    subprocess.run([sys.executable, "-m", "tests.bench.groups", *options], cwd=DOCS.parent, check=True, timeout=600)
    table = page.read_text().partition("<!-- groups: begin -->")[2].partition("<!-- groups: end -->")[0]
    assert [line.partition(":")[0] for line in table.splitlines() if ": " in line] == ["| member"] * 2


def test_pending_and_later_calls_name_the_group_that_was_left() -> None:
    async def leave_during_a_call() -> None:
        async with AsyncNetwork(genesis=True) as peer:
            video = await peer.group("video")
            await video.join_network()
            pending = asyncio.create_task(video.fetch("missing/", list_only=True))
            await asyncio.sleep(0)
            await video.stop()
            for call in (pending, video.broadcast(1)):
                with pytest.raises(NotRunning, match="has left the group video"):
                    await call

    asyncio.run(leave_during_a_call())


def test_refused_metadata_does_not_return_after_a_restart() -> None:
    peer = Network(genesis=True)
    with peer:
        peer.group("video").join_network()
        with pytest.raises(ValueError, match="Shorten the metadata"):
            peer.set_about({"note": "y" * 372})
    with peer:
        peer.group("video").join_network()
        assert [group.state for group in peer.groups] == ["joined"]
