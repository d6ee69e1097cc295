"""Access control with real processes: key files, allow and deny lists, SIGHUP, and the log lines of both sides."""

import os
import pty
import secrets
import signal
from pathlib import Path

import pytest

from tests.live.cli.live_twistd import PROGRAMS
from tests.live.network import LiveNetwork
from tests.live.processes import Peers, TwistdPeer, twisted_command, wait_until
from tests.live.together import wait_refusal
from twisted_p2p import AccessError, JoinError, Network

RELOADED = "SIGHUP: reloaded the access rules and bans."


def key_file(folder: Path, name: str, *keys: str) -> Path:
    """Create a key file that only its owner can read."""
    path = folder / name
    path.touch(mode=0o600)
    path.write_text("# the network's keys\n" + "".join(f"{key}\n" for key in keys))
    return path


def reload(peer: TwistdPeer) -> None:
    """Make a peer reload its access files, and wait until it has."""
    before = peer.stdout.count(RELOADED)
    peer.send_signal(signal.SIGHUP)
    peer.wait_for(lambda: peer.stdout.count(RELOADED) > before, "the reload")


def assert_keys_not_leaked(peer: TwistdPeer, *keys: str) -> None:
    """Check that no key appears in a peer's output, events or command line."""
    peer.events  # noqa: B018  # all events must be valid JSON
    command = Path(f"/proc/{peer.popen.pid}/cmdline")
    shown = peer.output + peer.events_path.read_text() + (command.read_text() if command.exists() else "")
    assert "--network-key-file" in shown or not command.exists()
    assert not [key for key in keys if key in shown]


@pytest.mark.parametrize("plain", [[], ["--plaintext"]], ids=["tls", "plaintext"])
def test_network_key_admits_only_peers_with_the_same_key(plain: list[str], peers: Peers) -> None:
    """Both sides log the refusal, the genesis only once and with the reason. No output contains a key."""
    key, other = secrets.token_hex(32), secrets.token_hex(32)
    good, bad = key_file(peers.folder, "good", key), key_file(peers.folder, "bad", other)
    genesis = peers.genesis("--network-key-file", str(good), *plain)
    friend = peers.peer("--network-key-file", str(good), *plain, join=genesis)
    genesis.wait("joined", peer=friend.peer)
    friend.say("hello")
    genesis.wait_messages("hello")
    for options, why in (
        (["--network-key-file", str(bad)], "its network key does not match any of this peer's keys."),
        ([], "it has no network key, but this peer requires one."),
    ):
        outsider = peers.peer(*options, *plain, join=genesis)
        outsider.wait_output(f"The peer at {genesis.address} does not admit this peer")
        assert "check --network-key-file" in outsider.output
        genesis.wait_output(why)
        outsider.wait_for(
            lambda s=outsider: s.stdout.count("does not admit this peer, or this peer does not admit it") > 2,
            "several attempts",
        )
        assert outsider.find("ready") == outsider.find("joined") == []
        outsider.stop()
        assert genesis.stdout.count(why) == 1
        assert other not in outsider.output
    assert genesis.directory() == {friend.peer}
    for peer in (genesis, friend):
        assert_keys_not_leaked(peer, key, other)


def test_peer_with_key_is_refused_by_network_without_key(peers: Peers) -> None:
    genesis = peers.genesis()
    file = key_file(peers.folder, "key", secrets.token_hex(32))
    outsider = peers.peer("--network-key-file", str(file), join=genesis)
    outsider.wait_output(f"The peer at {genesis.address} does not admit this peer")
    genesis.wait_output("it uses a network key, but this peer has none.")
    assert outsider.find("joined") == genesis.find("joined") == []


def test_key_rotation_in_three_steps_loses_no_messages_or_peers(network: LiveNetwork, tmp_path: Path) -> None:
    """Each step is applied to one half of the network at a time. After each, new peers join through both halves."""
    old, new = secrets.token_hex(32), secrets.token_hex(32)
    files: dict[str, Path] = {}

    def start(*keys: str, join: TwistdPeer | None = None) -> TwistdPeer:
        file = key_file(tmp_path, f"key{len(files)}", *keys)
        options = ["--genesis", "--port", "0"] if join is None else ["--join", join.address]
        peer = network.start("--network-key-file", str(file), *options)
        files[peer.name] = file
        return peer

    genesis = start(old)
    first = [genesis, *[start(old, join=genesis) for _ in range(2)]]
    second = [start(old, join=genesis) for _ in range(3)]
    network.wait_settled()
    for number, (step, halves) in enumerate(
        (((old, new), (first, second)), ((new, old), (second, first)), ((new,), (first, second)))
    ):
        for half in halves:
            for peer in half:
                files[peer.name].write_text("".join(f"{key}\n" for key in step))
                reload(peer)
            network.exchange_messages(f"step {number}, half {halves.index(half)} has switched")
        for half, other in (halves, halves[::-1]):
            half.append(start(*step, join=other[0]))
        network.wait_settled()
        network.exchange_messages(f"after step {number}")
    for peer in network.started:
        assert peer.find("failed") == []
        assert_keys_not_leaked(peer, old, new)


def test_denied_peer_is_disconnected_on_sighup_and_returns_when_removed(peers: Peers) -> None:
    """Both sides log the reason. An invalid deny list leaves the previous rules in effect."""
    deny = peers.folder / "deny"
    deny.write_text("# nobody\n")
    genesis = peers.genesis("--deny", str(deny))
    other = peers.peer(join=genesis)
    genesis.wait("link-up", peer=other.peer)
    deny.write_text(f"{other.peer}  # talks too much\n")
    reload(genesis)
    genesis.wait("link-down", peer=other.peer, reason="not-admitted")
    other.wait("link-down", peer=genesis.peer, reason="not-admitted")
    genesis.wait_output(f"No link with {other.peer} at 127.0.0.1: it is on the deny list.")
    other.wait_output(f"No link with {genesis.peer} at 127.0.0.1: it does not admit this peer")
    known = len(genesis.events)
    deny.write_text("127.0.0.0/8 is not written so\n")
    genesis.send_signal(signal.SIGHUP)
    genesis.wait_output("line 1: '127.0.0.0/8 is not written so' is not a peer id")
    genesis.wait_output("The previous access rules remain in effect.")
    deny.write_text("")
    reload(genesis)
    genesis.wait("link-up", after=known, peer=other.peer)
    other.say("back")
    genesis.wait_messages("back")
    assert all(event.get("reason") == "cut-off" for event in (*genesis.find("failed"), *other.find("failed")))


def test_denied_address_is_disconnected_and_logged_once(peers: Peers) -> None:
    deny = peers.folder / "deny"
    deny.write_text("127.0.0.0/8\n")
    genesis = peers.genesis("--deny", str(deny))
    genesis.wait("ready")
    outsider = peers.peer(join=genesis)
    genesis.wait_output("No link with an unidentified peer at 127.0.0.1: it is on the deny list.")
    outsider.wait_for(lambda: outsider.stdout.count("Trying again") > 3, "several attempts")
    assert outsider.find("ready") == genesis.find("joined") == []
    assert genesis.stdout.count("No link with an unidentified peer") == 1


def test_allow_list_admits_only_listed_peers(peers: Peers) -> None:
    allow = peers.folder / "allow"
    allow.write_text("")
    genesis = peers.genesis("--allow", str(allow))
    friend, outsider = peers.peer(join=genesis, name="friend"), peers.peer(join=genesis, name="stranger")
    for peer in (friend, outsider):
        peer.wait_output("Trying again in")
    found = friend.stdout.partition("This peer is ")[2][:64]
    allow.write_text(f"{found}\n")
    reload(genesis)
    friend.wait("ready")
    genesis.wait("joined", peer=found)
    genesis.wait_output("it is not on the allow list.")
    assert genesis.directory() == {found} and outsider.find("ready") == []


INVALID_KEY_FILES = {
    "missing": (None, 0, "Cannot read the file {file}: No such file or directory."),
    "readable": (
        "x" * 64,
        0o644,
        "Other users can read the network key file {file}: make it private with: chmod 600 {file}",
    ),
    "short": (
        "too-short",
        0o600,
        "{file}, line 1: a key must have at least 16 characters; generate one with: openssl rand -hex 32",
    ),
    "empty": (
        "# nothing",
        0o600,
        "The network key file {file} contains no key; generate one with: openssl rand -hex 32",
    ),
}


@pytest.mark.parametrize("wrong", INVALID_KEY_FILES)
@pytest.mark.parametrize("program", PROGRAMS)
def test_invalid_key_file_prints_one_error_line_and_exits_1(program: str, wrong: str, peers: Peers) -> None:
    held, mode, expected = INVALID_KEY_FILES[wrong]
    file = peers.folder / "key"
    if held is not None:
        file.write_text(held)
        file.chmod(mode)
    process = peers.process(*twisted_command(*PROGRAMS[program]), "p2p", "-g", "-p", "0", "--network-key-file", "key")
    assert process.wait_end() == 1
    assert process.stderr == f"p2p: {expected.format(file=file)}\n"
    assert process.stdout == ""
    assert held is None or held not in process.output


def test_daemon_reloads_relative_key_file_after_changing_directory(peers: Peers) -> None:
    file = key_file(peers.folder, "key", secrets.token_hex(32))
    pid, log = peers.folder / "pid", peers.folder / "log"
    daemon = twisted_command("twistd", "--logfile", str(log), "--pidfile", str(pid), "--rundir", "/")
    process = peers.process(*daemon, "p2p", "-g", "-p", "0", "--network-key-file", "key")
    assert process.wait_end() == 0, process.output
    number = int(pid.read_text())
    try:
        for expected, text in (
            (RELOADED, f"{secrets.token_hex(32)}\n"),
            (f"SIGHUP: {file}, line 1: a key must have", "short\n"),
        ):
            file.write_text(text)
            os.kill(number, signal.SIGHUP)
            wait_until(lambda expected=expected: expected in log.read_text(), expected)
    finally:
        os.kill(number, signal.SIGTERM)
    wait_until(lambda: not pid.exists(), "the daemon to exit")


def test_sighup_reloads_while_terminal_is_open_and_stops_peer_once_it_closes(peers: Peers) -> None:
    deny = peers.folder / "deny"
    deny.write_text("")
    genesis = peers.genesis()
    genesis.wait("ready")
    log = peers.folder / "log"
    pid, terminal = pty.fork()
    if not pid:
        command = twisted_command("twistd", "-n", "--logfile", str(log))
        os.chdir(peers.folder)
        os.execv(command[0], [*command, "p2p", "--join", genesis.address, "--deny", str(deny), "--no-console"])
    try:
        wait_until(lambda: genesis.find("joined"), "the peer with a terminal")
        os.kill(pid, signal.SIGHUP)
        wait_until(lambda: RELOADED in log.read_text(), "the reload")
        assert os.waitpid(pid, os.WNOHANG) == (0, 0)
        os.close(terminal)
        genesis.wait_for(lambda: genesis.find("left"), "the peer to leave")
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGTERM
    except BaseException:
        os.kill(pid, signal.SIGKILL)
        raise


def test_network_class_reads_and_reloads_key_file_and_raises_if_invalid(peers: Peers) -> None:
    key = secrets.token_hex(32)
    file, other = key_file(peers.folder, "key", key), key_file(peers.folder, "other", secrets.token_hex(32))
    with Network(network_key_file=file) as genesis, Network(network_key_file=other) as peer:
        wait_refusal(
            lambda timeout: peer.join_network(port=genesis.port, timeout=timeout), JoinError, "check --network-key-file"
        )
        other.write_text(f"{key}\n")
        peer.reload()
        peer.join_network(port=genesis.port)
        wait_until(lambda: len(genesis.nodes_in_network) == 2, "two peers")
        other.write_text("short\n")
        with pytest.raises(AccessError, match="line 1"):
            peer.reload()
        assert peer.connections
    with pytest.raises(AccessError, match="line 1"):
        Network(network_key_file=other).start()
