"""`twistd p2p` from the user's side: startup, events, piped input, signals and invalid options."""

import json
import os
import re
import signal
import socket
import stat
import subprocess
import time
from pathlib import Path

import pytest

from tests.live.processes import ROOT, Peers, TwistdPeer, free_port, python_environment, twisted_command, wait_until

PROGRAMS = {"twistd -n": ("twistd", "-n"), "twistd": ("twistd",), "twist": ("twist",)}
HEX = re.compile("[0-9a-f]{64}")


def pair(peers: Peers) -> tuple[TwistdPeer, TwistdPeer]:
    """Start a genesis and a second peer, and wait until they know each other."""
    genesis = peers.genesis(name="genesis")
    other = peers.peer(join=genesis, name="other")
    genesis.wait("joined", peer=other.peer)
    other.wait("joined", peer=genesis.peer)
    return genesis, other


# --- startup


@pytest.mark.real_start
def test_two_peers_in_one_folder_exchange_typed_lines_without_pid_files(peers: Peers) -> None:
    before = set(os.listdir(peers.folder))
    genesis, other = pair(peers)
    genesis.say("hello", "  grüße 🎉")
    other.wait_messages("hello", "  grüße 🎉")
    other.say("and back")
    genesis.wait_messages("and back")
    assert [each["message"] for each in other.find("message")] == ["hello", "  grüße 🎉"]

    shown = other.wait_output("grüße")
    line = rf"^\d\d:\d\d:\d\d {genesis.peer[:8]} hello$"
    assert re.search(line, shown, re.MULTILINE)
    assert f"-- {genesis.peer[:8]} joined ({genesis.address})" in shown
    made = set(os.listdir(peers.folder)) - before
    # "state" is the peers' state directory, which holds their control sockets while they run.
    assert {name for name in made if name.partition(".")[2] not in ("stdout", "stderr", "events")} == {"state"}


@pytest.mark.real_start
def test_peers_work_if_warnings_are_errors(peers: Peers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONWARNINGS", "error")
    genesis, other = pair(peers)
    genesis.say("hello")
    other.wait_messages("hello")
    for peer in genesis, other:
        assert peer.stop() == -signal.SIGTERM
        assert "Warning" not in peer.output


def test_restarted_peer_prints_the_conversation_that_it_missed_in_order(peers: Peers) -> None:
    speakers = pair(peers)
    options = "--data-dir", str(peers.folder / "third")
    third = peers.peer(*options, join=speakers[0])
    speakers[1].wait("joined", peer=third.peer)
    speakers[0].say("hello")
    third.wait_messages("hello")
    third.stop()
    lines = [f"line {number}." for number in range(8)]
    for number, line in enumerate(lines):
        speakers[number % 2].say(line)
        speakers[1 - number % 2].wait_messages(line)
    third = peers.peer(*options, join=speakers[0])
    for line in lines:
        third.wait_output(line)
    assert re.findall(r"line \d\.", third.stdout) == lines


def test_command_in_the_banner_starts_a_peer_that_joins(peers: Peers) -> None:
    genesis = peers.genesis("--network", "our-own")
    shown = genesis.wait_output("To start another peer")
    assert f"This peer is {genesis.peer}." in shown
    command = re.search("To start another peer on this machine: p2p run (.+)", shown)
    assert command is not None
    other = peers.peer(*command[1].split())
    genesis.wait("joined", peer=other.peer)


def test_newcomer_joins_through_either_of_two_genesis_peers(peers: Peers) -> None:
    first = peers.genesis()
    second = peers.genesis(join=first)
    first.wait("joined", peer=second.peer)
    assert first.stop() == -signal.SIGTERM
    third = peers.peer("--join", first.address, "--join", second.address)
    second.wait("joined", peer=third.peer)


def test_peers_join_over_ipv6_and_the_banner_brackets_the_address(peers: Peers) -> None:
    if not socket.has_ipv6 or not Path("/proc/net/if_inet6").exists():
        pytest.skip("IPv6 is not available")
    genesis = peers.genesis("--interface", "::1")
    assert f"--join '[::1]:{genesis.port}'" in genesis.wait_output("To start another peer")
    other = peers.peer("--interface", "::1", "--join", f"[::1]:{genesis.port}")
    assert genesis.wait("joined", peer=other.peer)["ip_addr"] == "::1"
    other.say("six")
    genesis.wait_messages("six")


def test_wildcard_peer_that_advertises_ipv6_accepts_both_families(peers: Peers) -> None:
    if not socket.has_ipv6 or not Path("/proc/net/if_inet6").exists():
        pytest.skip("IPv6 is not available")
    genesis = peers.genesis("--interface", "0.0.0.0", "--advertise", "::1")
    for host in ("[::1]", "127.0.0.1"):
        other = peers.peer("--join", f"{host}:{genesis.port}")
        genesis.wait("joined", peer=other.peer)


@pytest.mark.parametrize(
    ("interface", "web", "serves_ipv6"), [("::", "0.0.0.0", False), ("::", "[::]", True), ("0.0.0.0", "0.0.0.0", True)]
)
def test_ipv4_wildcard_of_the_web_page_includes_ipv6_only_if_that_of_the_peer_does(
    peers: Peers, interface: str, web: str, serves_ipv6: bool
) -> None:
    """A peer with a public IPv6 address may keep its unencrypted page on a private IPv4 network."""
    if not socket.has_ipv6 or not Path("/proc/net/if_inet6").exists():
        pytest.skip("IPv6 is not available")
    port = free_port()
    peers.genesis("--interface", interface, "--advertise", "::1", "--web", f"{web}:{port}").wait_output(f":{port}/")
    with socket.socket(socket.AF_INET6) as client:
        assert (client.connect_ex(("::1", port)) == 0) == serves_ipv6


def test_peer_runs_under_twist(peers: Peers) -> None:
    genesis = peers.genesis(program=("twist",))
    other = peers.peer(join=genesis, program=("twist",))
    other.say("hello")
    genesis.wait_messages("hello")
    assert other.stop() == -signal.SIGTERM
    genesis.wait("left", peer=other.peer)


def test_daemon_writes_its_own_pid_file_and_leaves_on_sigterm(peers: Peers) -> None:
    genesis = peers.genesis()
    daemon = peers.peer(join=genesis, program=("twistd",))
    assert daemon.wait_end() == 0, daemon.output
    pid = int((peers.folder / "twistd-p2p-0.pid").read_text())
    try:
        genesis.wait("joined", peer=wait_until(lambda: daemon.find("ready"), "ready")[0]["peer"])
    finally:
        os.kill(pid, signal.SIGTERM)
    genesis.wait("left")


# --- events


def test_events_have_exactly_the_documented_fields(peers: Peers) -> None:
    """Only the `ready` event refers to the local peer."""
    start = time.time()
    genesis, other = pair(peers)
    genesis.wait("link-up")
    other.say("hello")
    genesis.wait("message")
    other.stop()
    genesis.wait("left")
    genesis.wait("link-down")

    fields = {
        "ready": {"peer", "port"},
        "joined": {"peer", "ip_addr", "port"},
        "left": {"peer"},
        "link-up": {"peer"},
        "link-down": {"peer", "reason"},
        "message": {"peer", "epoch", "seq", "id", "title", "message", "time", "cursor"},
    }
    for event in genesis.events:
        assert set(event) == fields[event["event"]] | {"event", "at"}
        assert start <= event["at"] <= time.time()
        assert (event["peer"] == genesis.peer) == (event["event"] == "ready")
        assert HEX.fullmatch(event["peer"])
    assert sorted(event["event"] for event in genesis.events) == sorted(fields)
    (joined,) = genesis.find("joined")
    assert (joined["ip_addr"], joined["port"]) == ("127.0.0.1", other.port)
    (message,) = genesis.find("message")
    assert (message["title"], message["message"], message["seq"]) == ("#BROADCAST", "hello", 1)
    assert HEX.fullmatch(message["id"])
    assert start <= message["time"] <= message["at"]


def test_killed_peer_is_reported_as_failed_not_left(peers: Peers) -> None:
    genesis, other = pair(peers)
    other.send_signal(signal.SIGKILL)
    assert set(genesis.wait("failed", peer=other.peer)) == {"event", "at", "peer"}
    assert genesis.find("left") == []


@pytest.mark.parametrize("program", ["twistd -n", "twist"])
def test_events_on_stdout_move_the_log_to_stderr(program: str, peers: Peers) -> None:
    command = [*twisted_command(*PROGRAMS[program]), "p2p", "--genesis", "--port", "0", "--events", "-"]
    process = peers.process(*command)
    process.wait_output("This peer is")
    process.wait_output('"event":"ready"')
    ready = json.loads(process.stdout.splitlines()[0])
    other = peers.peer("--join", f"127.0.0.1:{ready['port']}")
    process.wait_output('"event":"joined","at":', timeout=60)
    other.say("hello")
    process.wait_output('"message":"hello"')
    assert process.stop() == -signal.SIGTERM
    events = [json.loads(line) for line in process.stdout.splitlines()]
    assert {"ready", "joined", "message"} <= {event["event"] for event in events}
    assert "This peer is" in process.stderr and '"event"' not in process.stderr


def test_no_console_ignores_stdin_and_prints_no_messages(peers: Peers) -> None:
    genesis = peers.genesis("--no-console")
    other = peers.peer(join=genesis)
    genesis.say("into the void")
    other.say("hello")
    genesis.wait_messages("hello")
    genesis.stop()
    other.wait("left", peer=genesis.peer)
    assert other.find("message") == []
    assert "hello" not in genesis.output


# --- standard input


def test_input_piped_before_joining_is_broadcast_afterwards(peers: Peers) -> None:
    genesis = peers.genesis()
    lines = peers.folder / "lines"
    lines.write_bytes(b"a\nb\r\n\nlast without an end")
    with lines.open("rb") as stdin:
        peers.peer(join=genesis, stdin=stdin)
    genesis.wait_messages("a", "b", "last without an end")
    assert [each["message"] for each in genesis.find("message")] == ["a", "b", "last without an end"]


@pytest.mark.parametrize("kind", ["null", "closed", "pipe"])
def test_peer_keeps_running_when_stdin_is_closed_or_at_eof(kind: str, peers: Peers) -> None:
    genesis = peers.genesis()
    if kind == "closed":
        events = peers.folder / "closed.events"
        command = [*twisted_command("twistd", "-n"), "p2p", "--join", genesis.address, "--events", events]
        other = peers.process("/bin/sh", "-c", 'exec "$@" <&-', "sh", *command)
        assert "raceback" not in other.wait_output("Joined the network")
    else:
        peer = other = peers.peer(join=genesis, stdin=subprocess.DEVNULL if kind == "null" else subprocess.PIPE)
        if kind == "pipe":
            peer.end_input()
    genesis.wait("joined")
    genesis.say("are you there?")
    shown = other.wait_output("are you there?")
    assert "raceback" not in shown
    assert other.popen.poll() is None
    assert other.stop() == -signal.SIGTERM


def test_20000_piped_lines_arrive_complete_and_in_order(peers: Peers) -> None:
    genesis = peers.genesis()
    lines = peers.folder / "lines"
    wanted = [f"{number:05} {'x' * 60}" for number in range(20_000)]
    lines.write_text("\n".join(wanted) + "\n")
    with lines.open("rb") as stdin:
        peers.peer(join=genesis, stdin=stdin)
    genesis.wait_for(lambda: len(genesis.find("message")) >= len(wanted), "20,000 lines")
    assert [each["message"] for each in genesis.find("message")] == wanted


def test_stdin_stays_blocking(peers: Peers) -> None:
    """Other programs may share the descriptor."""
    reading, writing = os.pipe()
    with open(reading, "rb") as shared, open(writing, "wb", buffering=0) as keyboard:
        genesis = peers.genesis(stdin=shared)
        other = peers.peer(join=genesis)
        other.wait("ready")
        keyboard.write(b"x\n")
        other.wait_messages("x")
        assert os.get_blocking(reading)


def test_control_characters_in_messages_are_not_printed(peers: Peers) -> None:
    genesis, other = pair(peers)
    genesis.say("\x1b[2J\x07evil\x9b5m\x85 \u202eback")
    other.wait_messages("\x1b[2J\x07evil\x9b5m\x85 \u202eback")
    shown = other.wait_output("evil")
    assert set(shown) & set("\x1b\x07\x9b\x85\u202e") == set()


# --- shutdown


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGQUIT])
def test_signal_flushes_messages_leaves_and_terminates_the_process(number: signal.Signals, peers: Peers) -> None:
    genesis, other = pair(peers)
    other.say("goodbye")
    other.send_signal(number)  # `stop` repeats the signal, like an impatient user
    code = other.stop(number)
    assert code == -(signal.SIGTERM if number == signal.SIGQUIT else number)
    genesis.wait("left", peer=other.peer)
    genesis.wait_messages("goodbye")
    assert genesis.find("failed") == []
    assert "raceback" not in other.output
    genesis.wait_output(f"{other.peer[:8]} left")


def test_sighup_with_nothing_to_reload_is_logged_and_the_peer_continues(peers: Peers) -> None:
    genesis, other = pair(peers)
    other.send_signal(signal.SIGHUP)
    other.wait_output("SIGHUP: nothing to reload")
    other.say("still here")
    genesis.wait_messages("still here")


def test_peer_exits_promptly_while_still_trying_to_join(peers: Peers) -> None:
    peer = peers.peer("--join", f"127.0.0.1:{free_port()}")
    peer.wait_output("Trying again")
    assert peer.stop(signal.SIGINT) == -signal.SIGINT
    assert "raceback" not in peer.output
    assert peer.events == []


# --- errors

INVALID_OPTIONS = {
    "port": ("--port x", "'x' is not a valid port"),
    "port-range": ("--port 65536", "'65536' is not a valid port"),
    "join": ("--join nowhere", "HOST:PORT"),
    "join-port": ("--join nowhere:0", "HOST:PORT"),
    "join-ipv6": ("--join ::1:5050", "[::1]:5050"),
    "any-interface-6": ("--interface ::", "--advertise"),
    "any-advertise": ("--advertise 0.0.0.0:5050", "--advertise"),
    "advertise": ("--advertise :80", "--advertise"),
    "network": ("--network grüße", "--network"),
    "network-empty": ("--network=", "--network"),
    "unknown": ("--bogus", "--bogus"),
    "stray": ("stray", "'stray'"),
    "no-value": ("--port", "port"),
}


@pytest.mark.parametrize("wrong", INVALID_OPTIONS)
@pytest.mark.parametrize("program", PROGRAMS)
def test_invalid_option_gives_one_error_line_and_exit_code_1(program: str, wrong: str, peers: Peers) -> None:
    options, expected_text = INVALID_OPTIONS[wrong]
    process = peers.process(*twisted_command(*PROGRAMS[program]), "p2p", *options.split())
    assert process.wait_end() == 1
    assert expected_text in process.stderr
    assert process.stderr.count("\n") == 1
    assert process.stdout == ""


@pytest.mark.parametrize("program", PROGRAMS)
def test_port_in_use_gives_a_clear_error_and_exit_code_1(program: str, peers: Peers) -> None:
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        holder.listen()
        port = str(holder.getsockname()[1])
        process = peers.process(*twisted_command(*PROGRAMS[program]), "p2p", "--port", port)
        assert process.wait_end() == 1
    assert f"Cannot listen on 127.0.0.1 port {port}" in process.stderr
    assert "raceback" not in process.output
    # For a daemon, twistd adds a line that points to the log.
    assert process.stderr.count("\n") == (2 if program == "twistd" else 1)
    # The parent process exits before the daemon does.
    wait_until(lambda: not list(peers.folder.glob("*.pid")), "the pid file to be removed")


@pytest.mark.parametrize("program", ["twistd -n", "twist"])
def test_unwritable_events_file_gives_one_error_line_and_exit_code_1(program: str, peers: Peers) -> None:
    process = peers.process(*twisted_command(*PROGRAMS[program]), "p2p", "--events", "/nonexistent/events")
    assert process.wait_end() == 1
    assert process.stderr == "p2p: Cannot write events to /nonexistent/events: No such file or directory.\n"


def test_events_fifo_continues_with_the_next_reader(peers: Peers) -> None:
    fifo = peers.folder / "fifo"
    os.mkfifo(fifo)
    process = peers.process(*twisted_command("twistd", "-n"), "p2p", "-g", "-p", "0", "--events", fifo)
    with fifo.open() as reader:
        ready = json.loads(reader.readline())
    assert ready["event"] == "ready"
    assert stat.S_ISFIFO(fifo.stat().st_mode)
    other = peers.peer("--join", f"127.0.0.1:{ready['port']}")
    other.wait("ready")
    process.say("still here")
    other.wait_messages("still here")
    with fifo.open() as reader:
        assert json.loads(reader.readline())["peer"] == other.peer


def test_peer_logs_retries_and_joins_once_the_genesis_starts(peers: Peers) -> None:
    port = free_port()
    early = peers.peer("--join", f"127.0.0.1:{port}")
    expected_text = f"No peer is reachable at 127.0.0.1:{port}; is the genesis running? Trying again in "
    early.wait_for(lambda: early.stdout.count(expected_text) >= 2, "two attempts")
    first, second = [float(after) for after in re.findall(re.escape(expected_text) + r"([\d.]+) s", early.stdout)[:2]]
    assert 0.2 <= first <= 0.8 and 0.4 <= second <= 1.6
    assert early.find("ready") == []
    genesis = peers.peer("--genesis", "--port", str(port))
    genesis.wait("joined", peer=early.peer)
    early.wait_output("Joined the network")


def test_unresolvable_name_is_retried_while_other_addresses_are_used(peers: Peers) -> None:
    genesis = peers.genesis()
    peer = peers.peer("--join", "nowhere.invalid:5050")
    peer.wait_for(lambda: re.search(r"name in nowhere\.invalid:5050.* Trying again in", peer.stdout), "an attempt")
    other = peers.peer("--join", "nowhere.invalid:5050", "--join", genesis.address)
    genesis.wait("joined", peer=other.peer)


def test_genesis_of_a_different_network_refuses_with_a_reason(peers: Peers) -> None:
    genesis = peers.genesis("--network", "one")
    peer = peers.peer("--network", "two", join=genesis)
    peer.wait_output(f"The peer at {genesis.address} is not in the network two, but in a different one")
    assert peer.find("ready") == [] and genesis.find("joined") == []


def test_non_peer_at_the_join_address_is_reported_and_retried(peers: Peers) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        server.listen()
        peer = peers.peer("--join", f"127.0.0.1:{server.getsockname()[1]}")
        connection = server.accept()[0]
        connection.sendall(b"220 mail.example.org ESMTP\r\n")
        peer.wait_output("does not use the peer protocol; is it the right port? Trying again")
        connection.close()


def test_help_lists_the_options_and_version_names_the_package(tmp_path: Path) -> None:
    command, environment = [*twisted_command("twistd"), "p2p"], python_environment(tmp_path)
    shown = subprocess.run([*command, "--help"], env=environment, cwd=ROOT, capture_output=True, text=True)
    assert shown.returncode == 0
    for option in ("genesis", "port", "interface", "advertise", "join", "network", "events", "no-console"):
        assert f"--{option}" in shown.stdout
    for option in ("data-dir", "ephemeral", "synchronous", "history", "network-key-file", "allow", "deny"):
        assert f"--{option}" in shown.stdout
    shown = subprocess.run([*command, "--version"], env=environment, cwd=ROOT, capture_output=True, text=True)
    assert shown.stdout.startswith("twisted_p2p version:")
