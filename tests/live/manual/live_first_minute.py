"""Checks what a new user sees first: the README's program, and the output of twistd in a terminal."""

import re
import shlex
import sys

import pytest

from tests.live.manual.live_examples import page_block
from tests.live.manual.live_tutorial import CTRL_C, needs_terminal
from tests.live.processes import ROOT, Peers, Process, free_port, twisted_command
from twisted_p2p import Network

HINT = "-- Type a line to broadcast it; press Ctrl-C to leave.\n"


def test_readme_program_prints_the_results_in_its_comments(peers: Peers) -> None:
    source = page_block(ROOT / "README.md")
    program = peers.process(sys.executable, "-c", source)
    assert program.wait_end() == 0, program.output
    assert program.stdout.splitlines() == re.findall(r"print\(.*  # (.*?)(?:, from .*)?$", source, re.MULTILINE) != []
    assert {each.name for each in peers.folder.iterdir() if each.is_dir()} <= {"state"}  # the user's XDG_STATE_HOME


def twistd_in_terminal(peers: Peers, options: str, shell_line: str = "exec {}") -> Process:
    """Run `twistd -n p2p` in a pseudo-terminal, in place of the braces in a shell command."""
    line = shell_line.format(f"env NO_COLOR=1 TERM=xterm {shlex.join(twisted_command('twistd'))} -n p2p {options}")
    return peers.process("script", "--quiet", "--flush", "--command", line, "/dev/null")


@needs_terminal
def test_twistd_invites_typing_once_it_has_joined_and_logs_no_factories_or_ports(peers: Peers) -> None:
    port = free_port()
    terminal = twistd_in_terminal(peers, f"--join 127.0.0.1:{port} --web 0")
    terminal.wait_output(f"127.0.0.1:{port}")  # the first attempt has failed
    assert HINT not in terminal.stdout
    with Network(port=port, genesis=True) as genesis, genesis.subscribe(">", timeout=60) as messages:
        terminal.wait_output(HINT)
        terminal.say("hello")
        assert next(messages).value == "hello"
        terminal.say(CTRL_C)
        terminal.wait_end()
    assert "Server Shut Down" in terminal.stdout
    assert terminal.stdout.count("Type a line") == 1
    assert re.findall(r"(?i).*(?:factory|QuietSite|starting on|Closed\)).*", terminal.stdout) == []


@needs_terminal
@pytest.mark.parametrize("shell_line", ["exec {} < /dev/null", "set -m; {} & read line; kill $!; wait"])
def test_twistd_does_not_invite_typing_if_it_does_not_read_the_terminal(peers: Peers, shell_line: str) -> None:
    with Network(genesis=True) as genesis:
        terminal = twistd_in_terminal(peers, f"--join 127.0.0.1:{genesis.port}", shell_line)
        terminal.wait_output("Joined the network")
        genesis.broadcast("shown after any hint")
        terminal.wait_output("shown after any hint")
        terminal.say("" if "read" in shell_line else CTRL_C)
        terminal.wait_end()
    assert "Type a line" not in terminal.stdout


def test_run_does_not_invite_typing_if_stdin_is_not_a_terminal(peers: Peers) -> None:
    peer = peers.process(sys.executable, "-m", "twisted_p2p", "run", "--genesis", "--port", "0")
    peer.wait_output("To start another peer")
    assert "is up" in peer.output
    assert "Type a line" not in peer.output


def test_run_without_a_console_logs_no_factories_or_ports(peers: Peers) -> None:
    options = "--genesis", "--port", "0", "--web", "0", "--no-console"
    peer = peers.process(sys.executable, "-m", "twisted_p2p", "run", *options)
    peer.wait_output("The web page is at")
    peer.stop()
    assert re.findall(r"(?i).*(?:factory|QuietSite|starting on|Closed\)).*", peer.output) == []


@pytest.mark.parametrize("console", ["--console", "--no-console"])
def test_peer_that_restarts_before_the_genesis_shows_no_join_until_that_is_back(peers: Peers, console: str) -> None:
    options = "--genesis", "--port", str(free_port()), "--data-dir", "genesis"
    genesis = peers.peer(*options)
    member = peers.peer(console, "--data-dir", "member", join=genesis)
    member.wait_output(joined := f"joined ({genesis.address})")
    member.stop()
    genesis.stop()
    member = peers.peer(console, "--data-dir", "member", join=genesis)
    member.wait_output("Listening on")
    member.wait_idle()  # the reactor runs, so the stop is orderly, and flushes the console
    member.stop()
    assert "Server Shut Down" in member.output and joined not in member.output, member.output
    member = peers.peer(console, "--data-dir", "member", join=genesis)
    peers.peer(*options)
    member.wait_output(joined)
