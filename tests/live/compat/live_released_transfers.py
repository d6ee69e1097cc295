"""Files and folders travel between current peers and an older one: directly, through a relay and through a proxy."""

import json
import random
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

import twisted_p2p
from tests.live.natlab import PORT, NatLab, available
from tests.live.net.live_layouts import Layout, http_proxy
from tests.live.processes import Peers, Process
from tests.nodes.folders.trees import read_tree, write_tree
from tests.released import PREVIOUS, RELEASES, unpack

NO_ZSTD = "without-zstd"
"""In place of a release: the current code, on a platform that lacks Zstandard."""
PROGRAM = """
import json, sys
from twisted_p2p import Network

settings, seed = json.loads(sys.argv[1]), json.loads(sys.argv[2])
with Network(**settings, **{} if seed else {"genesis": True, "open": True}) as peer:
    if seed:
        peer.join_network(*seed)
    print("joined with", sys.modules["twisted_p2p"].__file__)
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        print(arguments[-1], json.dumps(getattr(peer, method)(*arguments), default=str))
"""


def direct(lab: NatLab, peers: Peers) -> Layout:
    """Each router forwards a port to its client."""
    for lan in range(2):
        lab.forward(lan)
    server = lab.public[0]
    return Layout(
        server, (server.address, PORT), {"host": server.address, "port": PORT}, ({"host": "0.0.0.0", "port": PORT},) * 2
    )


def relay(lab: NatLab, peers: Peers) -> Layout:
    """Both clients are behind symmetric NAT, so the server relays all traffic between them."""
    for lan in range(2):
        lab.make_symmetric(lan)
    server = lab.public[0]
    return Layout(
        server, (server.address, PORT), {"host": server.address, "port": PORT}, ({"host": "0.0.0.0", "port": PORT},) * 2
    )


def transfer(source: Path, publisher: Process, *receivers: Process) -> None:
    """Share a file or folder, and fetch it on all receivers at once."""
    publisher.say(json.dumps(["share", str(source)]))
    publisher.wait_output(f"{source} ")
    item = json.JSONDecoder().raw_decode(publisher.stdout.split(f"{source} ")[1])[0]
    copies = [source.with_name(f"{source.name}-{number}") for number in range(len(receivers))]
    for receiver, copy in zip(receivers, copies, strict=True):
        receiver.say(json.dumps(["fetch", item, str(copy)]))
    read = read_tree if source.is_dir() else Path.read_bytes
    for receiver, copy in zip(receivers, copies, strict=True):
        receiver.wait_output(f"{copy} ")
        assert read(copy) == read(source)


@pytest.mark.parametrize(
    ("version", "prepare"),
    [
        (NO_ZSTD, direct),
        (PREVIOUS.name, direct),
        (PREVIOUS.name, relay),
        (PREVIOUS.name, http_proxy),
    ],
)
def test_files_and_folders_travel_in_both_directions(
    peers: Peers, tmp_path: Path, version: str, prepare: Callable[[NatLab, Peers], Layout]
) -> None:
    if why_not := available():
        pytest.skip(why_not)
    rng, code = random.Random(0), tmp_path / "code"
    if version == NO_ZSTD:
        write_tree(code, {"_zstd.py": b"raise ImportError"})
        (code / "twisted_p2p").symlink_to(Path(twisted_p2p.__file__).parent)
    else:
        code = unpack(next(each for each in RELEASES if each.name == version) / "code.tar.xz", code)
    with NatLab(public=2, machines=[1, 1]) as lab:
        layout, nodes = prepare(lab, peers), list[Process]()
        for host, settings, seed, environment in (
            (layout.server, layout.server_settings, None, []),
            (lab.lans[0][0], layout.client_settings[0], layout.seed, []),
            (lab.lans[1][0], layout.client_settings[1], layout.seed, [f"PYTHONPATH={code}"]),
        ):
            program = sys.executable, "-c", PROGRAM, json.dumps(settings), json.dumps(seed)
            nodes.append(peers.process(*host.command, "env", *environment, *program))
            nodes[-1].wait_output(f"joined with {code if environment else ''}")
        server, new, old = nodes
        # The server is no receiver of the clients, because they would then not need a route to each other.
        for number, route in enumerate([(new, old), (old, new), (server, old, new)]):
            root = tmp_path / f"round{number}"
            sizes = {"small": 1_000, "large": 2**20 + 1, "folder/large": 2**20 + 1}
            sizes |= {f"folder/{index}": 30_000 for index in range(12)}
            write_tree(root, {path: rng.randbytes(size).hex()[:size].encode() for path, size in sizes.items()})
            for name in "small", "large", "folder":
                transfer(root / name, *route)
