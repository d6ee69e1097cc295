"""The standalone minimal peer and the worked examples of docs/internals/protocol/core.md."""

import base64
import hmac
import json
import re
import signal
import socket
import sys

from nacl.signing import SigningKey

from tests.live.patient import DEFINE_PATIENT
from tests.live.processes import ROOT, Peers, wait_until
from twisted_p2p import Network
from twisted_p2p.core import wire
from twisted_p2p.core.directory.hash_tree import BucketDigest, bucket_of
from twisted_p2p.core.links.access import Role, admission_proof, derive_key
from twisted_p2p.store.identity import Ed25519Signer

MINIMAL_PEER = ROOT / "docs" / "examples" / "minimal_peer.py"
PROTOCOL = ROOT / "docs" / "internals/protocol/core.md"

# Two nodes, the second of which broadcasts a counter. They also report when each link's last ping was answered.
NETWORK = DEFINE_PATIENT
NETWORK += """
import sys
from twisted.internet import reactor, task
from twisted_p2p import Node

genesis = Node(reactor, genesis=True, config=PATIENT, plaintext=True)
genesis.startService()
other = Node(reactor, join=[genesis.address], config=PATIENT, plaintext=True)
for name, node in (("genesis", genesis), ("other", other)):
    node.on_message(lambda message, name=name: print(name, "heard", message.message, flush=True))
    node.on_change(lambda change, name=name: print(name, change.kind.value, change.peer, flush=True))
other.startService()

def count(counter=iter(range(1_000_000))):
    other.broadcast(f"number {next(counter)}")
    for link in [link for node in (genesis, other) for link in node.shell.core.links.by_id.values()]:
        if link.is_neighbour and link.peer not in (genesis.peer, other.peer):
            print("pong at", link.timing.answered_at, flush=True)

other.when_ready().addCallback(lambda _: print("port", genesis.port, flush=True))
other.when_ready().addCallback(lambda _: task.LoopingCall(count).start(0.25))
reactor.run()
"""


def test_minimal_peer_joins_exchanges_messages_answers_probes_and_leaves(peers: Peers) -> None:
    network = peers.process(sys.executable, "-c", NETWORK, name="network")
    port = re.search(r"^port (\d+)$", network.wait_output("port "), re.MULTILINE)
    assert port is not None

    small = peers.process(sys.executable, MINIMAL_PEER, f"127.0.0.1:{port[1]}", "Hello from outside", name="small")
    network.wait_output("genesis heard Hello from outside")
    network.wait_output("other heard Hello from outside")
    # It receives every message sent after it joined.
    small.wait_for(lambda: len(numbers_in(small.stdout)) >= 20, "20 numbers")
    numbers = numbers_in(small.stdout)
    assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
    network.wait_for(lambda: len({*re.findall(r"pong at (.*)", network.stdout)}) >= 6, "several answered pings")
    assert "failed" not in network.stdout

    small.send_signal(signal.SIGINT)
    network.wait_output("genesis left")
    network.wait_output("other left")
    assert small.wait_end() == 0
    assert "failed" not in network.stdout


def test_minimal_peer_receives_large_messages_between_small_ones(peers: Peers) -> None:
    """They are offered instead of pushed, and arrive as raw chunks."""
    with Network(genesis=True, plaintext=True) as genesis, Network(plaintext=True) as other:
        other.join_network(*genesis.address)
        received = list[object]()
        other.on_message(received.append)
        small = peers.process(sys.executable, MINIMAL_PEER, f"127.0.0.1:{genesis.port}")
        wait_until(lambda: received, "its message")
        for number, sender in enumerate([genesis, other] * 2):
            value = bytes([number]) * 150_000
            sender.broadcast(value)
            sender.broadcast(f"number {number}")
            small.wait_output(base64.b64encode(value).decode())
            small.wait_output(f"number {number}")


def test_minimal_peer_requests_the_rest_of_a_paused_range_and_skips_to_a_floor(peers: Peers) -> None:
    """A scripted neighbour pauses its range after the first of four bundles, and has dropped the second by then."""
    origin = Ed25519Signer(SigningKey.generate())

    def bundle(seq: int) -> bytes:
        body = json.dumps([{"id": f"{seq:064x}", "time": 0, "values": [f"number {seq}"]}]).encode()
        sig = origin.sign(wire.bundle_bytes("p2p", origin.peer, 1, seq, body))
        return wire.bundle_line(origin.peer, 1, seq, sig, body)

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        small = peers.process(sys.executable, MINIMAL_PEER, f"127.0.0.1:{server.getsockname()[1]}")
        link = server.accept()[0]
    link.settimeout(30)
    with link, link.makefile("rb") as lines:

        def request_after(*frames: bytes) -> int:
            link.sendall(b"\n".join(frames) + b"\n")
            frame = wire.decode(lines.readline().rstrip())
            assert isinstance(frame, wire.Pull)
            return frame.streams[0][2]

        assert isinstance(wire.decode(lines.readline().rstrip()), wire.Hello)
        end = [(origin.peer, 1, 5)]
        assert request_after(wire.encode(wire.Frontier(end, pulled=True))) == 1
        assert request_after(bundle(1), wire.encode(wire.Frontier(end, pulled=True, paused=True))) == 2
        assert request_after(wire.encode(wire.Floor(origin.peer, 1, asked=2, first=3, next=5))) == 3
        link.sendall(bundle(3) + b"\n" + bundle(4) + b"\n")
        small.wait_for(lambda: numbers_in(small.stdout) == [1, 3, 4], "the three bundles")


def numbers_in(output: str) -> list[int]:
    return [int(number) for number in re.findall(r'^[0-9a-f]{8}: "number (\d+)"$', output, re.MULTILINE)]


def test_worked_examples_match_the_implementation() -> None:
    first, second = (Ed25519Signer(SigningKey(bytes(range(n, n + 32)))) for n in (0, 32))
    a, b, began = first.peer, second.peer, 1617555967119
    nonces = "ffeeddccbbaa99887766554433221100", "00112233445566778899aabbccddeeff"
    body = json.dumps(
        [{"id": "0123456789abcdef" * 4, "time": 1617555967.12, "values": ["Hello world"]}],
        separators=(",", ":"),
    ).encode()
    texts = {
        "record": (first, wire.record_bytes("p2p", a, began, "alive", "192.0.2.7", 5050, "")),
        "claim": (second, wire.claim_bytes("p2p", a, began, b, 1617555990000)),
        "proof": (first, wire.proof_bytes("p2p", a, b, *nonces)),
        "bundle": (first, wire.bundle_bytes("p2p", a, began, 1, body)),
    }
    page = PROTOCOL.read_text(encoding="utf-8")
    secret = bytes(range(32)).hex().encode()
    key = hmac.digest(secret, b"p2p network key\np2p", "sha256")
    binding = "nonces 00112233445566778899aabbccddeeff ffeeddccbbaa99887766554433221100"
    text = f"p2p admission\ndialler\n{a}\n{b}\n{binding}"
    made = hmac.digest(key, text.encode(), "sha256").hex()
    assert (derive_key(secret, "p2p"), admission_proof(key, Role.DIALLER, a, b, binding)) == (key, made)
    spelled = text.replace(a, "A").replace(b, "B").replace("\n", "\\n")
    for line in (key.hex(), spelled, made):
        assert f"\n    {line}\n" in page, line
    assert f"of {len(text)} bytes" in page
    shown = page.replace("\n    ", "")  # signatures span two lines
    assert f"A = {a}" in page and f"B = {b}" in page
    signatures = {}
    for name, (signer, text) in texts.items():
        signatures[name] = signer.sign(text)
        assert signatures[name] in shown, name
        spelled = text.decode().replace(a, "A").replace(b, "B").replace("\n", "\\n")
        assert f"\n    {spelled}\n" in page, name
        assert f"{len(text)}\nbytes" in page or f"{len(text)} bytes" in page, name
    assert wire.bundle_line(a, began, 1, signatures["bundle"], body).decode() in page

    entries = [
        f"{a} {signatures['record']} ",
        f"{a} {signatures['record']} {signatures['claim']}",
        f"{a} {began} 2",
    ]
    assert BucketDigest(str).root() in page
    for entry in entries:
        digest = BucketDigest(str)
        digest.touch(bucket_of(a), entry)
        assert f"| `{digest.hashes()[3]}` | `{digest.root()}` |" in page


def test_every_frame_type_is_documented() -> None:
    pages = "".join(page.read_text(encoding="utf-8") for page in PROTOCOL.parent.glob("*.md"))
    for kind in wire.Frame.__args__:
        assert f"`{kind.__struct_config__.tag}`" in pages
