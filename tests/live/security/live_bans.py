"""Bans with real processes: a peer that violates the protocol is refused, and the bans command lists and lifts bans."""

import signal
import subprocess
import sys
from pathlib import Path

from tests.live.network import RawPeer
from tests.live.processes import TIMEOUT, Peers, TwistdPeer, python_environment
from twisted_p2p.core import wire
from twisted_p2p.store.identity import Ed25519Signer

RELOADED = "SIGHUP: reloaded the access rules and bans."


def bans(folder: Path, data_dir: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the bans command, and return its result."""
    command = [sys.executable, "-m", "twisted_p2p.cli.offline_bans", str(data_dir), *arguments]
    environment = python_environment(folder)
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=TIMEOUT)


def connect_as(peer: TwistdPeer, signer: Ed25519Signer) -> RawPeer:
    """Connect with the key of `signer` and send a HELLO, without reading the response."""
    raw = RawPeer(peer.port)
    raw.signer, raw.peer = signer, signer.peer
    raw.send(wire.Hello(wire.VERSION, "p2p", raw.record(), raw.nonce))
    return raw


def violate_protocol(peer: TwistdPeer, signer: Ed25519Signer) -> None:
    """Authenticate with the key of `signer`, then send an invalid frame."""
    raw = connect_as(peer, signer)
    raw.send(raw.proof(raw.wait(wire.Hello)))
    raw.wait(wire.Proof)
    raw.socket.sendall(b"junk\n")
    assert raw.wait_end() == "bad-frame"


def test_third_violation_bans_peer_across_restarts_until_ban_is_lifted(peers: Peers) -> None:
    """The command lists the ban, and other peers can still join."""
    folder, signer = peers.folder / "data", Ed25519Signer()
    options = ("--plaintext", "--data-dir", str(folder))
    genesis = peers.genesis(*options)
    genesis.wait("ready")
    for _ in range(3):
        violate_protocol(genesis, signer)
    assert connect_as(genesis, signer).wait_end() == "banned"
    assert f"{signer.peer} " in genesis.stdout
    shown = bans(peers.folder, folder)
    assert (shown.returncode, shown.stderr) == (0, "")
    assert shown.stdout.startswith(f"{signer.peer} 20") and shown.stdout.endswith(" bad-frame\n")
    friend = peers.peer("--plaintext", join=genesis)
    genesis.wait("joined", peer=friend.peer)
    genesis.stop()
    again = peers.genesis(*options)
    again.wait("ready")
    assert connect_as(again, signer).wait_end() == "banned"
    lifted = bans(peers.folder, folder, "--lift", signer.peer)
    assert lifted.stdout == f"The peer is running. To apply the change now, run: kill -HUP {again.popen.pid}\n"
    again.send_signal(signal.SIGHUP)
    again.wait_output(RELOADED)
    assert connect_as(again, signer).wait(wire.Hello).record.peer == again.peer
