"""Process-level security of a peer: terminal escape injection, key secrecy, and running unprivileged."""

import base64
import contextlib
import json
import os
import re
import secrets
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.live.network import RawPeer
from tests.live.patient import DEFINE_PATIENT
from tests.live.processes import TIMEOUT, Peers, TwistdPeer, twisted_command
from twisted_p2p.core import wire

NOBODY = 65534
CONTROLS = re.compile(rb"[\x00-\x08\x0b-\x1f\x7f]")
"""Characters forbidden in any output: all ASCII control characters except tab and newline."""
UNICODE_CONTROLS = re.compile("[\x80-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""Forbidden non-ASCII characters: C1 controls, line separators and bidirectional formatting."""
EVIL = "\x1b[2J\x1b]0;owned\x07\x9b31m\r\x08\x7f\u202e\u2066\u2028\u0085 seen\nspoofed joined (10.0.0.1:1)"


# --- input from the network


def checked_output(peer: TwistdPeer) -> str:
    """Return the peer's output, log and events, after asserting that they contain no control characters."""
    outputs = [path.read_bytes() for path in (peer.stdout_path, peer.stderr_path, peer.events_path)]
    for output in outputs:
        assert not CONTROLS.search(output), CONTROLS.findall(output)
        text = output.decode()
        assert not UNICODE_CONTROLS.search(text), ascii(UNICODE_CONTROLS.findall(text))
    return b"".join(outputs).decode()


EPOCH = int(time.time() * 1000)
"""The epoch of the test peer's stream. It is recent, because an old epoch would be treated as a forgotten stream."""


def bundle(peer: RawPeer, seq: int, *groups: object) -> bytes:
    """Return a bundle of `groups`, signed by `peer`."""
    body = json.dumps(groups, ensure_ascii=False, separators=(",", ":")).encode()
    sig = peer.signer.sign(wire.bundle_bytes("p2p", peer.peer, EPOCH, seq, body))
    return wire.bundle_line(peer.peer, EPOCH, seq, sig, body) + b"\n"


def test_messages_are_shown_without_control_characters_and_invalid_ones_are_dropped(peers: Peers) -> None:
    genesis = peers.genesis("--plaintext")
    evil = RawPeer(genesis.port)
    evil.become_neighbour()
    evil.send(wire.Digest("streams", {}))
    plain = {"id": "0" * 64, "time": 1.5}
    first = plain | {"time": 1e300, "values": [EVIL]}
    unreadable = [plain | {"id": (EVIL + "0" * 64)[:64], "values": [EVIL]}, EVIL, {EVIL: EVIL}]
    several = plain | {"values": [{EVIL: [EVIL, {"a": EVIL}]}, "the end"]}
    evil.socket.sendall(bundle(evil, 1, first, *unreadable, several))
    genesis.wait("message", message="the end")
    genesis.wait_output("the end")
    assert genesis.find("message")[0]["message"] == EVIL
    shown = checked_output(genesis)
    assert "seen⏎spoofed" in shown
    assert not re.search("^spoofed", shown, re.MULTILINE)
    evil.close()


def test_invalid_bytes_and_frame_fields_put_no_control_characters_in_the_log(peers: Peers) -> None:
    for options in ((), ("--plaintext",)):
        genesis = peers.genesis(*options)
        for first in (b"GET /\x1b[2J\x07 HTTP/1.0\r\n\r\n", b"SSH-\x1b]0;owned\x07\r\n", EVIL.encode() + b"\n"):
            with socket.create_connection(("127.0.0.1", genesis.port), TIMEOUT) as client:
                client.sendall(first)
                with contextlib.suppress(ConnectionError):
                    client.recv(100)
        if options:
            send_invalid_frames(genesis)
        genesis.say("still here")
        genesis.wait_output("Closed the connection")
        assert genesis.stop() == -signal.SIGTERM
        assert "SSH, not p2p" in checked_output(genesis)


def send_invalid_frames(genesis: TwistdPeer) -> None:
    """Send frames with invalid names, hosts and reasons, each on its own connection."""
    for odd in (
        {"title": "#BYE", "reason": EVIL},
        {"title": EVIL, "reason": EVIL},
        {"title": "#HELLO", "network": EVIL, "version": 1, "nonce": "0" * 32, "record": {}},
    ):
        with socket.create_connection(("127.0.0.1", genesis.port), TIMEOUT) as client:
            client.sendall(json.dumps(odd, ensure_ascii=False).encode() + b"\n")
            client.settimeout(0.5)
            with contextlib.suppress(TimeoutError, ConnectionError):
                client.recv(1000)
    for field, value in (("ip_addr", "h\x1b[2J"), ("more", EVIL), ("peer", EVIL)):
        raw = RawPeer(genesis.port)
        hello = json.loads(wire.encode(wire.Hello(1, "p2p", raw.record(), raw.nonce)))
        hello["record"][field] = value
        raw.socket.sendall(json.dumps(hello).encode() + b"\n")
        assert raw.wait_end() == "bad-frame"
        raw.close()


def test_refusal_reason_from_a_seed_address_is_not_printed_verbatim(peers: Peers) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT)
        joiner = peers.peer("--plaintext", "--join", f"127.0.0.1:{server.getsockname()[1]}")
        client, _ = server.accept()
        with client:
            client.sendall(json.dumps({"title": "#BYE", "reason": EVIL}, ensure_ascii=False).encode() + b"\n")
            joiner.wait_output("Trying again")
    joiner.stop()
    assert "does not use the peer protocol" in checked_output(joiner)


# --- the key


def encodings_of(seed: bytes) -> list[bytes]:
    """Return the encodings in which a key could appear in text."""
    encoded = base64.b64encode(seed).rstrip(b"=")
    return [
        seed,
        seed.hex().encode(),
        seed.hex().upper().encode(),
        seed.hex(" ").encode(),
        encoded,
        base64.urlsafe_b64encode(seed).rstrip(b"="),
        repr(seed)[2:-1].encode(),
        b", ".join(b"%d" % byte for byte in seed),
    ]


def test_private_key_appears_only_in_its_owner_only_file(peers: Peers) -> None:
    data = peers.folder / "data"
    genesis = peers.genesis("--data-dir", str(data))
    other = peers.peer(join=genesis, name="other")
    other.say("hello")
    genesis.wait_messages("hello")
    key = data / "key"
    seed = bytes.fromhex(key.read_text())
    process = Path(f"/proc/{genesis.popen.pid}")
    texts = [(process / "cmdline").read_bytes(), (process / "environ").read_bytes()]
    with socket.create_connection(("127.0.0.1", genesis.port)) as client:
        client.sendall(b"\x16\x03\x01\x00\x05junk!")
    genesis.send_signal(signal.SIGHUP)
    genesis.stop()
    texts += [path.read_bytes() for path in peers.folder.rglob("*") if path.is_file() and path != key]
    for form in encodings_of(seed):
        for text in texts:
            assert form not in text
    assert stat.S_IMODE(data.stat().st_mode) == 0o700
    for file in data.iterdir():
        assert file.name == "version" or not stat.S_IMODE(file.stat().st_mode) & 0o077, file


def test_error_for_a_damaged_or_exposed_key_does_not_quote_it(peers: Peers) -> None:
    data = peers.folder / "data"
    genesis = peers.genesis("--data-dir", str(data))
    genesis.wait("ready")
    genesis.stop()
    key = data / "key"
    seed = key.read_text()
    for text, mode, word in ((seed[:-3], 0o600, "is damaged"), (seed, 0o644, "chmod 600")):
        key.write_text(text)
        key.chmod(mode)
        refused = peers.genesis("--data-dir", str(data))
        assert refused.wait_end() == 1
        lines = (refused.stdout + refused.stderr).splitlines()
        assert len(lines) == 1 and word in lines[0], lines
        assert seed[:16] not in refused.output


# --- an unprivileged user


AS_NOBODY = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", "--no-new-privs")
READS_ALL = ("--inh-caps=-all,+dac_read_search", "--ambient-caps=-all,+dac_read_search")
"""Grants the capability to read any file, such as a Python in root's home directory, but not to write."""


@attrs.frozen
class UnprivilegedUser:
    """An unprivileged user who owns only one folder.

    Attributes:
        command: The command prefix that runs a program as this user.
    """

    command: tuple[str, ...]
    folder: Path


@pytest.fixture
def nobody() -> Iterator[UnprivilegedUser]:
    """Yield the user `nobody`, or skip the test if switching users is impossible."""
    if os.geteuid() != 0:
        pytest.skip("only root can run a program as another user")
    if shutil.which("setpriv") is None:
        pytest.skip("setpriv is not installed")
    folder = Path(tempfile.mkdtemp(prefix="p2p-nobody-"))
    os.chown(folder, NOBODY, NOBODY)
    try:
        for rights in ((), READS_ALL):
            command = (*AS_NOBODY, *rights, "env", f"--chdir={folder}")
            tried = subprocess.run([*command, *twisted_command("twistd", "--version")], capture_output=True)
            if tried.returncode == 0:
                break
        else:
            pytest.skip(f"no other user can run this Python: {tried.stderr.decode()}")
        yield UnprivilegedUser(command, folder)
    finally:
        shutil.rmtree(folder)


def test_unprivileged_user_runs_a_peer_and_gets_one_error_line_for_a_foreign_directory(
    peers: Peers, nobody: UnprivilegedUser
) -> None:
    folder, events = nobody.folder, nobody.folder / "events"
    command = [*nobody.command, *twisted_command("twistd", "-n"), "p2p", "-g", "--port", "0", "--data-dir"]
    peer = peers.process(*command, folder / "data", "--events", events, name="nobody")
    ready = re.compile('"event":"ready".*"port":([0-9]+)')
    port = peer.wait_for(lambda: events.exists() and ready.search(events.read_text()), "ready")[1]
    joined = peers.peer("--join", f"127.0.0.1:{port}", name="joined")
    joined.wait("ready")
    joined.say("hello")
    peer.wait_output("hello")
    # The first message makes the peer write this file under a temporary name, which must not vanish from the listing.
    peer.wait_for((folder / "data" / "events.synced").exists, "the bookmark of the synced events")
    owners = {file.name: file.stat().st_uid for file in (folder / "data").iterdir()}
    assert set(owners.values()) == {NOBODY}, owners
    assert Path(f"/proc/{peer.popen.pid}").stat().st_uid == NOBODY
    peer.send_signal(signal.SIGTERM)
    peer.wait_end()

    roots = Path(tempfile.mkdtemp(prefix="p2p-root-"))
    try:
        refused = peers.process(*command, roots, name="refused")
        assert refused.wait_end() == 1
        lines = (refused.stdout + refused.stderr).splitlines()
        assert lines == [
            f"p2p: Permission denied for the data directory {roots}. Give this program read and write access to it."
        ]
    finally:
        shutil.rmtree(roots)


def test_peer_listens_only_on_loopback_by_default(peers: Peers) -> None:
    genesis = peers.genesis("--network", secrets.token_hex(4))
    genesis.wait("ready")
    listening = set()
    for table in ("tcp", "tcp6"):
        path = Path(f"/proc/{genesis.popen.pid}/net/{table}")
        if path.exists():
            for line in path.read_text().splitlines()[1:]:
                local, state = line.split()[1], line.split()[3]
                if state == "0A" and int(local.split(":")[1], 16) == genesis.port:
                    listening.add(local.split(":")[0])
    assert listening == {"0100007F"}, listening


THREAD_LIMIT_PROGRAM = DEFINE_PATIENT
THREAD_LIMIT_PROGRAM += """
import resource, threading, time
from twisted_p2p import Network

heard, gaps, all_heard = [], [], threading.Event()

def hear(message):
    heard.append(message.message[0])
    if len(heard) == 2000:
        all_heard.set()

def squeeze():
    soft, hard = resource.getrlimit(resource.RLIMIT_NPROC)
    while not over.wait(0.02):
        resource.setrlimit(resource.RLIMIT_NPROC, (1, hard))
        time.sleep(0.02)
        resource.setrlimit(resource.RLIMIT_NPROC, (soft, hard))

with Network(config=PATIENT, data_dir="one") as one, Network(config=PATIENT, data_dir="two") as two:
    two.on_message(hear)
    two.on_gap(gaps.append)
    two.on_direct(lambda question: -question.message)
    two.join_network("127.0.0.1", one.port)
    over = threading.Event()
    squeezing = threading.Thread(target=squeeze)
    squeezing.start()
    for number in range(2000):
        one.broadcast([number, "x" * 2000])
    answers = [one.ask(two.peer, number) for number in range(10)]
    all_heard.wait(60)
    over.set()
    squeezing.join()
print(heard == [*range(2000)], gaps, answers == [-number for number in range(10)])
"""


def test_messages_and_requests_are_handled_while_thread_creation_fails_intermittently(nobody: UnprivilegedUser) -> None:
    done = subprocess.run(
        [*nobody.command, sys.executable, "-c", THREAD_LIMIT_PROGRAM],
        capture_output=True,
        text=True,
        timeout=2 * TIMEOUT,
    )
    assert done.stdout == "True [] True\n", done.stderr
