"""The standalone minimal peer and the worked examples of docs/internals/protocol/core.md."""

import base64
import hmac
import json
import re
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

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


ORIGIN = Ed25519Signer(SigningKey(bytes(32)))


def bundle(seq: int, body: bytes = b"") -> bytes:
    body = body or json.dumps([{"id": f"{seq:064x}", "time": 0, "values": [f"number {seq}"]}]).encode()
    return wire.bundle_line(ORIGIN.peer, 1, seq, ORIGIN.sign(wire.bundle_bytes("p2p", ORIGIN.peer, 1, seq, body)), body)


def frame(title: str, **fields: object) -> bytes:
    return json.dumps({"title": title, **fields}).encode()


class ScriptedNeighbour:
    """The listening end of the minimal peer's link. It also sends what only another implementation would."""

    def __init__(self, peers: Peers, server: socket.socket) -> None:
        self.small = peers.process(sys.executable, MINIMAL_PEER, f"127.0.0.1:{server.getsockname()[1]}")
        self.link = server.accept()[0]
        self.link.settimeout(30)
        self.lines = self.link.makefile("rb")

    def reply_to(self, *lines: bytes, title: str) -> Any:
        """Send `lines`, and return the minimal peer's next frame, which must have this title."""
        self.link.sendall(b"".join(line + b"\n" for line in lines))
        reply = json.loads(self.lines.readline())
        assert reply["title"] == title
        return reply

    def open(self) -> None:
        hello, nonce = self.reply_to(title="#HELLO"), "0" * 32
        self.reply_to(frame("#HELLO", record={"peer": ORIGIN.peer}, nonce=nonce, baseline=True), title="#PROOF")
        sig = ORIGIN.sign(wire.proof_bytes("p2p", ORIGIN.peer, hello["record"]["peer"], hello["nonce"], nonce))
        self.reply_to(frame("#PING", n=1), frame("#PROOF", sig=sig), title="#NODE_CONN_ADDR")  # no early #PONG

    def go_live(self) -> None:
        self.open()
        self.reply_to(frame("#NODE_CONN_ANSWER", accepted=True), title="#DIGEST")
        digest = frame("#DIGEST", of="streams", buckets={"1": "0" * 16})
        self.reply_to(digest, frame("#POSITIONS", streams=[], buckets=[1]), title="#POSITIONS")  # `more` is omitted
        self.reply_to(title="#JOINED_IN_NETWORK")
        self.reply_to(title="#BROADCAST")

    def request_after(self, *lines: bytes) -> Any:
        """Send `lines`, and return the position from which the minimal peer then requests a stream."""
        return self.reply_to(*lines, title="#PULL")["streams"][0][2]


@contextmanager
def scripted_neighbour(peers: Peers) -> Iterator[ScriptedNeighbour]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30)
        neighbour = ScriptedNeighbour(peers, server)
    with neighbour.link, neighbour.lines:
        yield neighbour


def test_minimal_peer_requests_the_rest_of_a_paused_range_and_skips_to_a_floor(peers: Peers) -> None:
    """The neighbour pauses its range after the first of four bundles, and has dropped the second by then."""
    with scripted_neighbour(peers) as neighbour:
        neighbour.go_live()
        end = [(ORIGIN.peer, 1, 5)]
        assert neighbour.request_after(wire.encode(wire.Frontier(end, pulled=True))) == 1
        assert neighbour.request_after(bundle(1), wire.encode(wire.Frontier(end, pulled=True, paused=True))) == 2
        assert neighbour.request_after(wire.encode(wire.Floor(ORIGIN.peer, 1, asked=2, first=3, next=5))) == 3
        neighbour.reply_to(bundle(3), bundle(4), frame("#PING", n=2), title="#PONG")
        neighbour.small.wait_for(lambda: numbers_in(neighbour.small.stdout) == [1, 3, 4], "the three bundles")


def test_minimal_peer_requests_missing_bundles_and_never_signs_its_seq_twice(peers: Peers) -> None:
    """A later `#DIGEST` or `#POSITIONS` is no second initial comparison."""
    with scripted_neighbour(peers) as neighbour:
        neighbour.go_live()
        positions = frame("#POSITIONS", streams=[(ORIGIN.peer, 1, 2)], more=False)
        assert neighbour.request_after(frame("#DIGEST", of="streams", buckets={}), positions) == 1
        assert neighbour.request_after(bundle(1), bundle(3)) == 2
        assert neighbour.request_after(bundle(2), frame("#FRONTIER", streams=[(ORIGIN.peer, 1, 5)])) == 4
        floor = wire.encode(wire.Floor(ORIGIN.peer, 1, asked=4, first=1, next=1))
        assert neighbour.request_after(floor, frame("#FRONTIER", streams=[(ORIGIN.peer, 1, 5)])) == 4


def test_minimal_peer_tolerates_odd_lines_and_defective_bundles(peers: Peers) -> None:
    with scripted_neighbour(peers) as neighbour:
        neighbour.go_live()
        defective = bundle(2, b'[1,{"id":"\xff"}]'), bundle(3, b"null"), bundle(4).replace(b"number 4", b"number 9")
        neighbour.reply_to(b"", bundle(1) + b"\r", *defective, bundle(4), frame("#PING", n=2), title="#PONG")
        neighbour.small.wait_for(lambda: numbers_in(neighbour.small.stdout) == [1, 4], "the two readable bundles")


def test_minimal_peer_exits_if_its_neighbour_request_is_refused(peers: Peers) -> None:
    with scripted_neighbour(peers) as neighbour:
        neighbour.open()
        assert neighbour.reply_to(frame("#NODE_CONN_ANSWER", accepted=False), title="#BYE")["reason"] == "done"
        assert neighbour.small.wait_end() == 1


def test_minimal_peer_exits_if_the_member_has_no_baseline(peers: Peers) -> None:
    with scripted_neighbour(peers) as neighbour:
        neighbour.reply_to(title="#HELLO")
        neighbour.reply_to(frame("#HELLO", record={"peer": ORIGIN.peer}, nonce="0" * 32), title="#PROOF")
        assert neighbour.reply_to(title="#BYE")["reason"] == "not-joined-yet"
        assert neighbour.small.wait_end() == 1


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
