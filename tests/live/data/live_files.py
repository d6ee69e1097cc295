"""File transfer over real sockets: blocking and asyncio APIs, interrupted downloads, and NAT traversal."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.fakenode import threaded
from tests.live.natlab import NatLab, available
from tests.live.patient import DEFINE_PATIENT, PATIENT
from tests.live.processes import Host, Peers, Process, wait_until
from tests.live.together import together
from twisted_p2p import AsyncNetwork, FileError, Network, Progress, Receipt
from twisted_p2p.store.shared_files import FileOnDisk

WAIT_TIMEOUT = 60.0  # seconds; turns a hang into a failure
SIZE = 30_000_001


@pytest.fixture
def trio() -> Iterator[list[Network]]:
    """Yield three connected peers."""
    with together(3) as running:
        yield running


@pytest.fixture
def film(tmp_path: Path) -> Path:
    """Create a 30 MB file."""
    path = tmp_path / "film.mkv"
    path.write_bytes(os.urandom(SIZE))
    return path


def test_file_arrives_intact_from_any_holder_over_piece_links(trio: list[Network], film: Path, tmp_path: Path) -> None:
    """`progress` is called in the waiting thread."""
    alice, bob, carol = trio
    announcement = alice.share(film)
    updates: list[Progress] = []
    folder = tmp_path / "bob"
    folder.mkdir()
    place = bob.fetch(announcement, folder, WAIT_TIMEOUT, updates.append)
    assert Path(place) == folder / "film.mkv"
    assert Path(place).read_bytes() == film.read_bytes()
    assert updates[-1].done == SIZE
    with pytest.raises(FileError, match="already exists"):
        bob.fetch(announcement, folder)
    alice.stop()
    assert carol.fetch(announcement, timeout=WAIT_TIMEOUT) == film.read_bytes()

    def links() -> list[bool]:
        """Return, for each link, whether it is a piece link."""
        shells = [threaded(peer).current().node.shell for peer in (bob, carol)]
        return [bool(link.handler) for shell in shells for link in [*shell.connections.links.values()]]

    wait_until(lambda: not any(links()), "the idle piece links to close")


def test_who_has_lists_a_downloader_that_stopped_right_after_fetching(
    trio: list[Network], film: Path, tmp_path: Path
) -> None:
    alice, bob, carol = trio
    announcement, id_of_bob = alice.share(film), bob.peer
    bob.fetch(announcement, tmp_path / "bob", WAIT_TIMEOUT)
    bob.stop()
    wait_until(lambda: alice.who_has(announcement, timeout=0).has, "the stopped peer's confirmation")
    receipt = alice.who_has(announcement, timeout=0)
    assert (receipt.has, receipt.waiting) == ((id_of_bob,), (carol.peer,))
    updates = list[Receipt]()
    with ThreadPoolExecutor() as pool:
        asked = pool.submit(alice.who_has, announcement, None, updates.append)
        wait_until(lambda: updates, "the initial receipt")
        assert not asked.done()
        carol.fetch(announcement, tmp_path / "carol", WAIT_TIMEOUT)
        assert asked.result(WAIT_TIMEOUT).has == (id_of_bob, carol.peer)


@pytest.fixture
def second_half(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Keep a download of the film from finishing: holders read only half of its size until the event is set."""
    read, lengths, is_allowed = FileOnDisk.read, list[int](), threading.Event()

    def read_only_half(offer: FileOnDisk, begin: int, length: int) -> bytes | None:
        lengths.append(length)
        if sum(lengths) > SIZE / 2:
            is_allowed.wait(WAIT_TIMEOUT)
        return read(offer, begin, length)

    monkeypatch.setattr(FileOnDisk, "read", read_only_half)
    return is_allowed


def test_asyncio_fetch_resumes_after_an_interruption(
    trio: list[Network], film: Path, second_half: threading.Event
) -> None:
    announcement = trio[0].share(film)

    async def fetch() -> None:
        async with AsyncNetwork(config=PATIENT) as peer:
            await peer.join_network("127.0.0.1", trio[0].port)
            path, updates = film.with_name("copy"), list[Progress]()

            async def note(progress: Progress) -> None:
                updates.append(progress)
                if len(updates) == 1:
                    raise KeyError

            with pytest.raises(KeyError):
                await peer.fetch(announcement, path, progress=note)
            assert not path.exists()
            second_half.set()
            wait = asyncio.get_running_loop().time() + WAIT_TIMEOUT
            while True:
                try:
                    assert await peer.fetch(announcement, path, WAIT_TIMEOUT, note) == str(path)
                    break
                except FileError:  # the first fetch is still releasing the file
                    assert asyncio.get_running_loop().time() < wait
            assert path.read_bytes() == film.read_bytes()
            assert await peer.unshare(announcement)
            assert await peer.share(b"x") == {"file": (await peer.share(b"x"))["file"], "size": 1}

    asyncio.run(fetch())


def test_shared_files_survive_a_restart_with_a_data_directory(trio: list[Network], film: Path, tmp_path: Path) -> None:
    with Network(config=PATIENT, data_dir=tmp_path / "data") as peer:
        announcement = peer.share(film)
    with Network(config=PATIENT, data_dir=tmp_path / "data") as peer:
        assert peer.shared == [announcement | {"path": str(film)}]
        peer.join_network("127.0.0.1", trio[0].port)
        assert trio[1].fetch(announcement, timeout=WAIT_TIMEOUT) == film.read_bytes()
        assert peer.unshare(announcement)
    with Network(config=PATIENT, data_dir=tmp_path / "data") as peer:
        assert peer.shared == []


def test_stalled_disk_read_blocks_neither_other_files_nor_requests(
    trio: list[Network], film: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The stalled file arrives once the disk responds."""
    alice, bob, carol = trio
    asleep = alice.share(film)
    awake = film.with_name("awake")
    awake.write_bytes(b"awake" * 500_000)
    announcement, read, woken, reading = alice.share(awake), FileOnDisk.read, threading.Event(), threading.Event()

    def wait_and_read(offer: FileOnDisk, begin: int, length: int) -> bytes | None:
        if offer.path == str(film):
            reading.set()
            woken.wait(WAIT_TIMEOUT)
        return read(offer, begin, length)

    monkeypatch.setattr(FileOnDisk, "read", wait_and_read)
    with ThreadPoolExecutor() as threads:
        try:
            fetching = threads.submit(bob.fetch, asleep, timeout=WAIT_TIMEOUT)
            assert reading.wait(WAIT_TIMEOUT)
            assert carol.fetch(announcement, timeout=WAIT_TIMEOUT) == awake.read_bytes()
            alice.on_direct(lambda direct: "I am.")
            assert carol.ask(alice.peer, "Are you there?", timeout=WAIT_TIMEOUT) == "I am."
            assert not fetching.done()
        finally:
            woken.set()
        assert fetching.result(WAIT_TIMEOUT) == film.read_bytes()


FETCH = DEFINE_PATIENT
FETCH += """
import sys
from twisted_p2p import Network

with Network(config=PATIENT) as peer:
    peer.join_network("127.0.0.1", int(sys.argv[1]))
    print("joined", flush=True)
    peer.fetch(sys.argv[2], sys.argv[3], progress=lambda each: print(each.done, flush=True))
"""


def test_killed_download_resumes_from_the_partial_file(
    trio: list[Network], film: Path, tmp_path: Path, second_half: threading.Event
) -> None:
    announcement, copy = trio[0].share(film), tmp_path / "copy"
    command = [sys.executable, "-c", FETCH, str(trio[0].port), announcement["file"], str(copy)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as first:
        part = copy.with_name("copy.part")
        wait_until(lambda: part.exists() and part.stat().st_blocks * 512 > 2**20, "some pieces")
        first.send_signal(signal.SIGKILL)
    second_half.set()
    assert not copy.exists()
    ended = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=WAIT_TIMEOUT)
    assert int(ended.stdout.split()[1]) > 0
    assert copy.read_bytes() == film.read_bytes()


NAT_PEER_PROGRAM = """
import sys, time
from tests.fakenode import threaded
from twisted_p2p import Network
host, path, *rest = sys.argv[1:]
peer = Network(host, open=True)
peer.start(5050)
with peer:
    if rest:
        peer.join_network(rest[0], 5050)
    print("shared", peer.share(path)["file"], flush=True)
    for line in sys.stdin:
        if line == "wait\\n":
            while not threaded(peer).current().node.shell.core.direct_links.link_count:
                time.sleep(0.1)
            print("direct", flush=True)
            continue
        if line == "relayed\\n":
            print("relayed", threaded(peer).current().node.shell.tally.relayed, flush=True)
            continue
        began = time.perf_counter()
        size = len(peer.fetch(line.strip()))
        print("fetched", size, flush=True)
        print(f"It took {time.perf_counter() - began:.2f} s.", file=sys.stderr)
"""


@pytest.mark.parametrize("symmetric_nat", [False, True], ids=["directly", "through the relay"])
def test_peers_behind_nat_serve_files_directly_or_through_a_relay(
    peers: Peers, tmp_path: Path, symmetric_nat: bool
) -> None:
    why_not = available()
    if why_not:
        pytest.skip(why_not)
    sizes = {"public": 5_000_000, "ann": 5_000_001, "bob": 1_000_002}
    for name, size in sizes.items():
        (tmp_path / name).write_bytes(os.urandom(size))
    with NatLab(public=1, machines=[1, 1]) as lab:
        for home in range(2) if symmetric_nat else ():
            lab.make_symmetric(home)

        def start(host: Host, name: str, *join: str) -> Process:
            command = (*host.command, sys.executable, "-c", NAT_PEER_PROGRAM, host.address, tmp_path / name, *join)
            return peers.process(*command, name=name)

        def file_of(process: Process) -> str:
            process.wait_output("shared")
            return process.stdout.split()[1]

        public = start(lab.public[0], "public")
        shared = {"public": file_of(public)}
        nat_peers = [start(lab.lans[n][0], name, lab.public[0].address) for n, name in enumerate(("ann", "bob"))]
        if not symmetric_nat:
            nat_peers[0].say("wait")
            nat_peers[0].wait_output("direct")
        shared |= {home.name: file_of(home) for home in nat_peers}
        for downloader, holder in ((nat_peers[0], "public"), (nat_peers[0], "bob"), (public, "ann")):
            downloader.say(shared[holder])
            downloader.wait_output(f"fetched {sizes[holder]}\n")
            print(downloader.name, "from", holder, *downloader.stderr.splitlines()[-1:])
        public.say("relayed")
        public.wait_output("relayed ")
        relayed = int(public.stdout.rsplit("relayed ", 1)[1])
        assert relayed > sizes["bob"] if symmetric_nat else relayed == 0
