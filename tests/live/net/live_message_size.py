"""Messages of 8 MiB between real processes whose only changed setting is `message_max`."""

import base64
import os
import subprocess
import sys

import attrs

from tests.live.processes import TIMEOUT, Peers, TwistdPeer, free_port, wait_until
from twisted_p2p import LAN, Gap, History, Network
from twisted_p2p.core.wire import LARGEST_MESSAGE

SIZE = LARGEST_MESSAGE - 200
LARGE = attrs.evolve(LAN, message_max=LARGEST_MESSAGE)


def wait_for_sizes(peer: TwistdPeer, origin: str, *sizes: int) -> None:
    peer.wait_for(lambda: len(peer.received_from(origin)) >= len(sizes) or None, "the messages")
    assert [len(text.encode()) for text in peer.received_from(origin)] == [*sizes]


def test_p2p_send_reaches_a_default_peer_that_resumes_its_events_file(peers: Peers) -> None:
    (peers.folder / "large.toml").write_text(f"[protocol]\nmessage_max = {LARGEST_MESSAGE}\n")
    sender = peers.genesis("--config", "large.toml", "--data-dir", "sender")
    options = "--data-dir", "receiver", "--port", str(free_port())
    receiver = peers.peer(*options, join=sender, name="receiver")
    receiver.wait("ready")

    def send(text: str, *words: str) -> subprocess.CompletedProcess[bytes]:
        command = [sys.executable, "-m", "twisted_p2p", "send", "--data-dir", str(peers.folder / "sender"), *words]
        return subprocess.run(command, input=text.encode(), capture_output=True, timeout=2 * TIMEOUT, check=False)

    # This character takes six bytes in the HTTP request and in the events file.
    assert send("\x7f" * SIZE, "--timeout", str(TIMEOUT)).returncode == 0
    assert f"the limit is {LARGEST_MESSAGE}".encode() in send("x" * LARGEST_MESSAGE).stderr
    wait_for_sizes(receiver, sender.peer, SIZE)
    receiver.wait_output("message_max")
    receiver.stop()
    assert b"in this peer's log" in send("y" * SIZE + "\nlater\n", "--lines").stderr
    wait_for_sizes(peers.peer(*options, name="receiver"), sender.peer, SIZE, SIZE, len("later"))


def test_largest_request_response_and_history() -> None:
    with Network(genesis=True, config=LARGE) as ann, Network(config=LARGE, history=History()) as bob:
        ann.on_direct(lambda direct: direct.value.upper())
        ann.broadcast("x" * SIZE)
        bob.join_network("127.0.0.1", ann.port, timeout=TIMEOUT)
        assert bob.ask(ann.peer, "x" * SIZE, timeout=TIMEOUT).count("X") == SIZE
        assert len(next(iter(bob.messages(after=0, timeout=TIMEOUT))).value) == SIZE


def test_archive_with_default_settings_serves_the_largest_message(peers: Peers) -> None:
    text = base64.b64encode(os.urandom(SIZE * 3 // 4)).decode()
    with Network(genesis=True, config=LARGE) as sender, Network() as reader:
        options = "--data-dir", "archive", "--port", "0", "--join", f"127.0.0.1:{sender.port}"
        peers.process(sys.executable, "-m", "twisted_p2p", "archive", *options).wait_output("Archiving all messages")
        wait_until(lambda: sender.connections or None, "a link to the archive")
        assert sender.who_has(sender.broadcast(text), timeout=TIMEOUT).has
        reader.join_network("127.0.0.1", sender.port, timeout=TIMEOUT)
        item = next(reader.all_messages(timeout=TIMEOUT))
        assert not isinstance(item, Gap) and len(item.value) == len(text)
