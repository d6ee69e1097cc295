"""A network of twistd peers on this machine, a raw protocol client, and a proxy that injects link faults."""

import contextlib
import secrets
import signal
import socket
import ssl
import struct
import tempfile
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests import scale
from tests.live.processes import HERE, TIMEOUT, Host, Peers, TwistdPeer, wait_until
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN
from twisted_p2p.core.directory.reachability_format import LEVEL
from twisted_p2p.store.identity import Ed25519Signer

ACTIVE_MAX = 8
NETWORK = "p2p"


class LiveNetwork:
    """A network of twistd peers. `alive` lists the peers that should be in each other's directories.

    Each network has a unique name. Peers keep dialling the ports of stopped peers, which concurrent tests soon reuse,
    and two networks with the same name would then merge.
    """

    def __init__(self, folder: Path, forks: bool = False) -> None:
        self._peers = Peers(folder, forks)
        self.name = f"test-{secrets.token_hex(4)}"
        self.started: list[TwistdPeer] = []
        self.alive: list[TwistdPeer] = []

    def start(self, *options: str, host: Host = HERE) -> TwistdPeer:
        """Start a peer."""
        peer = self._peers.peer("--network", self.name, *options, host=host)
        self.started.append(peer)
        self.alive.append(peer)
        return peer

    def start_many(self, count: int, through: TwistdPeer) -> list[TwistdPeer]:
        """Start `count` peers at once, which all join through the same peer."""
        return [self.start("--join", through.address) for _ in range(count)]

    def mark_gone(self, peer: TwistdPeer) -> None:
        """Record that `peer` should no longer be in any directory."""
        self.alive.remove(peer)

    def kill(self, *peers: TwistdPeer) -> None:
        """Send SIGKILL to the peers, as close to simultaneously as possible."""
        for peer in peers:
            self.mark_gone(peer)
        for peer in peers:
            peer.send_signal(signal.SIGKILL)

    def destroy(self) -> None:
        """Kill all peers."""
        self._peers.destroy()

    # --- checks

    def directories_complete(self) -> bool:
        """Return whether each live peer's directory contains exactly the other live peers."""
        ids = {peer.peer for peer in self.alive}
        return all(peer.directory() == ids - {peer.peer} for peer in self.alive)

    def views_valid(self) -> bool:
        """Return whether the active views are within their size limits, symmetric and connected."""
        views = {peer.peer: peer.neighbours() for peer in self.alive}
        enough = min(3, len(views) - 1)
        return (
            all(
                enough <= len(view) <= ACTIVE_MAX and all(peer in views.get(other, ()) for other in view)
                for peer, view in views.items()
            )
            and reachable(views) == views.keys()
        )

    def wait_settled(self, timeout: float = 90.0) -> None:
        """Wait until all peers are ready, the directories are complete and the active views are valid."""
        for peer in self.alive:
            peer.wait("ready", timeout=timeout)
        wait_until(self.directories_complete, "complete directories", timeout)
        wait_until(self.views_valid, "symmetric views with degrees in bounds", timeout)

    def wait_everyone_saw(self, event: str, about: str, timeout: float = 60.0) -> None:
        """Wait until every live peer has reported `event` for the peer id `about`."""
        wait_until(lambda: all(peer.find(event, peer=about) for peer in self.alive), f"{event} everywhere", timeout)

    def exchange_messages(self, word: str, timeout: float = 90.0) -> None:
        """Broadcast one message from each peer, and check that all other peers receive it exactly once."""
        texts = {peer.name: f"{word} from {peer.name}" for peer in self.alive}
        for peer in self.alive:
            peer.say(texts[peer.name])
        wait_until(lambda: self._all_received(texts.values()), f"{word} from each peer at all other peers", timeout)
        for peer in self.alive:
            assert sorted(received_among(peer, texts.values())) == sorted(set(texts.values()) - {texts[peer.name]})

    def _all_received(self, texts: Iterable[str]) -> bool:
        wanted = set(texts)
        return all(len(set(received_among(peer, wanted))) >= len(wanted) - 1 for peer in self.alive)


def received_among(peer: TwistdPeer, texts: Iterable[str]) -> Sequence[str]:
    """Return those of `texts` that `peer` has received, including duplicates."""
    wanted = set(texts)
    return [each["message"] for each in peer.find("message") if each["message"] in wanted]


def reachable(views: Mapping[str, Iterable[str]]) -> set[str]:
    """Return the peers that are reachable from the first peer over neighbour links."""
    queue = [*views][:1]
    seen = set(queue)
    while queue:
        for other in set(views.get(queue.pop(), ())) - seen:
            seen.add(other)
            queue.append(other)
    return seen


def certificate(signer: Ed25519Signer) -> bytes:
    """Return the private key and a self-signed certificate as PEM, without using the code under test."""
    key = Ed25519PrivateKey.from_private_bytes(signer.seed)
    name = x509.Name([])
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(1).not_valid_before(datetime(2000, 1, 1)).not_valid_after(datetime(2100, 1, 1))
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return pem + builder.sign(key, None).public_bytes(Encoding.PEM)


def tls_context(signer: Ed25519Signer) -> ssl.SSLContext:
    """Return a client TLS context for the key of `signer`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["p2p/1"])
    with tempfile.NamedTemporaryFile() as file:
        file.write(certificate(signer))
        file.flush()
        context.load_cert_chain(file.name)
    return context


class RawPeer:
    """A blocking client that speaks the wire protocol with its own key. It answers pings while it waits for a frame.

    Args:
        network: The name of the peer's network.
        is_plain: Whether to connect without TLS.
    """

    def __init__(
        self,
        port: int,
        host: str = "127.0.0.1",
        network: str = NETWORK,
        is_plain: bool = True,
        signer: Ed25519Signer | None = None,
    ) -> None:
        self.signer = signer or Ed25519Signer()
        self.peer = self.signer.peer
        self.nonce = secrets.token_hex(16)
        self.network, self.is_plain = network, is_plain
        self.socket = socket.create_connection((host, port), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not is_plain:
            self.socket = tls_context(self.signer).wrap_socket(self.socket)
        self._lines = self.socket.makefile("rb")

    @property
    def name(self) -> str:
        """The local address of the connection, formatted as in log lines."""
        host, port = self.socket.getsockname()[:2]
        return f"{host} port {port}"

    def send(self, *frames: wire.Frame) -> None:
        self.socket.sendall(b"".join(wire.encode(frame) + b"\n" for frame in frames))

    def read(self) -> wire.Frame | None:
        """Return the next frame, or None if the connection has closed."""
        try:
            line = self._lines.readline()
        except ConnectionError:
            return None
        return wire.decode(line.rstrip(b"\n")) if line.endswith(b"\n") else None

    def wait[F](self, kind: type[F]) -> F:
        """Return the next frame of type `kind`, and discard the frames before it."""
        while (frame := self.read()) is not None:
            if isinstance(frame, kind):
                return frame
            if isinstance(frame, wire.Ping):
                self.send(wire.Pong(frame.n))
        raise AssertionError(f"the connection closed before a {kind.__name__}")

    def wait_end(self) -> str:
        """Wait until the peer closes the connection. Return the reason in its BYE frame, or "" if it sent none."""
        reason = ""
        while (frame := self.read()) is not None:
            if isinstance(frame, wire.Bye):
                reason = frame.reason
        return reason

    def record(self) -> wire.Record:
        """Return this client's signed membership record. Nothing listens at its address."""
        host, port = self.socket.getsockname()[:2]
        data = wire.record_bytes(self.network, self.peer, 1, "alive", host, port, f"p2p={LEVEL}")
        return wire.Record(self.peer, 1, "alive", host, port, self.signer.sign(data), f"p2p={LEVEL}")

    def say_hello(self, record: wire.Record | None = None) -> wire.Hello:
        """Send a HELLO with this client's record or the given one, and return the peer's HELLO."""
        self.send(wire.Hello(wire.VERSION, self.network, record or self.record(), self.nonce))
        return self.wait(wire.Hello)

    def proof(self, hello: wire.Hello, claimed: str = "") -> wire.Proof:
        """Return the PROOF for `hello`, signed with this client's key even if `claimed` is another peer's id."""
        claimed = claimed or self.peer
        data = wire.proof_bytes(self.network, claimed, hello.record.peer, hello.nonce, self.nonce)
        return wire.Proof(self.signer.sign(data))

    def shake_hands(self) -> None:
        """Complete the handshake."""
        hello = self.say_hello()
        if self.is_plain:
            self.send(self.proof(hello))
            self.wait(wire.Proof)

    def become_neighbour(self) -> None:
        """Complete the handshake, and become the peer's neighbour."""
        self.shake_hands()
        self.send(wire.NodeConnAddr(urgent=True))
        assert self.wait(wire.NodeConnAnswer).accepted

    def go_live(self) -> None:
        """Become a neighbour that exchanges bundles, starting at the peer's stream positions."""
        self.become_neighbour()
        self.send(wire.Digest("streams", {}))
        while (positions := self.wait(wire.Positions)).more:
            self.send(positions)
        self.send(positions)

    def ping(self, n: int) -> None:
        """Wait until the peer answers a ping. With --full, it must do so within the link timeout."""
        start = time.monotonic()
        self.send(wire.Ping(n))
        assert self.wait(wire.Pong).n == n
        if scale.is_full:
            assert time.monotonic() - start < LAN.ping_timeout

    def close(self) -> None:
        """Close the connection without a BYE frame."""
        self._lines.close()
        self.socket.close()

    def reset(self) -> None:
        """Close the connection with a TCP reset."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()


class Proxy:
    """A TCP proxy that can be frozen. While frozen, it forwards neither data nor disconnects in either direction.

    Args:
        target: The port to forward to.
        rate: The limit in bytes per second for each direction of each connection; 0 means unlimited.
    """

    def __init__(self, target: int, rate: float = 0.0) -> None:
        self._rate = rate
        self.target = target
        """The port to forward to; 0 if it is not known yet."""
        self._open = threading.Event()
        self._open.set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets: list[socket.socket] = []
        self.port: int = self._listener.getsockname()[1]
        self.accepted: list[float] = []
        """The monotonic time at which each connection was accepted."""
        threading.Thread(target=self._accept, daemon=True).start()

    def freeze(self) -> None:
        """Stop forwarding."""
        self._open.clear()

    def thaw(self) -> None:
        """Resume forwarding, starting with the buffered data."""
        self._open.set()

    def close(self) -> None:
        """Close the listener and all connections."""
        self._open.set()
        for each in (self._listener, *self._sockets):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                self.accepted.append(time.monotonic())
                try:
                    far = socket.create_connection(("127.0.0.1", self.target), TIMEOUT)
                except ConnectionRefusedError:
                    near.close()
                    continue
                self._sockets += (near, far)
                for source, target in ((near, far), (far, near)):
                    threading.Thread(target=self._pass, args=[source, target], daemon=True).start()

    def _pass(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                self._open.wait()
                if self._rate:
                    time.sleep(len(data) / self._rate)
                target.sendall(data)
        self._open.wait()
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)


class Listener:
    """Listens on a port in place of a peer, sends nothing, and records the data received on each connection."""

    def __init__(self, port: int) -> None:
        self.received: list[bytearray] = []
        self._server = socket.create_server(("127.0.0.1", port))
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Listener:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._read, args=[self._server.accept()[0]], daemon=True).start()

    def _read(self, client: socket.socket) -> None:
        received = bytearray()
        self.received.append(received)
        with contextlib.suppress(OSError), client:
            while data := client.recv(65536):
                received += data
