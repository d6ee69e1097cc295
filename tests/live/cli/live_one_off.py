"""`p2p share --once` on a public host, and `p2p fetch INVITATION` behind NAT."""

import json
import os
import signal
import subprocess
import sys

import attrs
import pytest

from tests.live.natlab import PORT
from tests.nodes.folders.trees import read_tree, write_tree
from twisted_p2p.core.invitation import read_invitation

ANNOUNCEMENT = "p2p: Receiving the file film (3 MB).\n"
SIGNAL_IN_FINALIZER = """
import signal, sys, weakref
from twisted_p2p.cli import entrypoint, one_off

def await_copy(*arguments, wait=one_off._await_copy):
    weakref.finalize(set(), signal.raise_signal, signal.Signals[sys.argv[1]])
    wait(*arguments)

one_off._await_copy = await_copy
sys.exit(entrypoint.main(sys.argv[2:]))
"""


@pytest.fixture
def p2p(peers, tmp_path):
    """Start commands, and check afterwards that they have left no file in the home or temporary folder."""
    home = tmp_path / "home"
    home.mkdir()
    environment = [f"{name}={home}" for name in ("HOME", "XDG_STATE_HOME", "TMPDIR")]
    yield lambda host, *words: peers.process(
        *host.command, "env", *environment, sys.executable, "-m", "twisted_p2p", *words
    )
    assert [path for path in home.rglob("*") if not path.is_dir()] == []


def invitation_of(sender):
    sender.wait_output("p2p fetch p2p:")
    return sender.stdout.split()[-1]


def test_file_needs_the_key_and_replaces_nothing_and_is_offered_once(lab, p2p, tmp_path):
    content, inbox, home = os.urandom(3_000_000), tmp_path / "inbox", lab.lans[0][0]
    write_tree(tmp_path, {"film": content, "inbox/film": b"mine"})
    sender = p2p(lab.public[0], "share", "--once", tmp_path / "film")
    invitation = invitation_of(sender)
    wrong = attrs.evolve(read_invitation(invitation), key=bytes(32)).line()
    assert p2p(home, "fetch", wrong, inbox / "stolen", "--timeout", "2").wait_end() == 1
    refused = p2p(home, "fetch", invitation, inbox)
    assert (refused.wait_end(), f"{inbox}/film already exists" in refused.stderr) == (1, True)
    sender.wait_output("The fetch has failed")
    receiver = p2p(home, "fetch", "-", inbox / "copy")
    receiver.say(invitation)
    assert (receiver.wait_end(), sender.wait_end(), receiver.stderr) == (0, 0, ANNOUNCEMENT)
    assert read_tree(inbox) == {"film": b"mine", "copy": content}
    late = p2p(home, "fetch", invitation, inbox / "late", "--timeout", "2")
    assert (late.wait_end(), "Cannot reach the sender" in late.stderr) == (1, True)


def test_interrupted_folder_resumes_through_a_forwarded_port_and_gets_a_safe_name(lab, p2p, tmp_path):
    source, inbox = tmp_path / ".ssh", tmp_path / "inbox"
    write_tree(source, {"sub/note": b"text", "film": os.urandom(60_000_000)})
    lab.forward(1)
    options = "--exclude", "!.ssh", "--port", f"{PORT}", "--advertise", lab.router(1)
    sender = p2p(lab.lans[1][0], "share", "--once", source, *options)
    command = lab.lans[0][0], "fetch", invitation_of(sender), f"{inbox}/", "--json"
    stall = "add rule ip p2p passing quota over 30 mbytes drop"
    subprocess.run([*lab.on_router(0), "nft", stall], check=True)
    first = p2p(*command)
    first.wait_for(lambda: [*inbox.glob("*.part/sub/note")] or None, "the first file")
    first.stop(signal.SIGTERM)
    subprocess.run([*lab.on_router(0), "nft", "flush chain ip p2p passing"], check=True)
    second = p2p(*command)
    assert (second.wait_end(), sender.wait_end()) == (0, 0)
    assert json.loads(second.stdout.splitlines()[0])["size"] == 60_000_000
    assert (os.listdir(inbox), sorted(os.listdir(inbox / "_ssh"))) == (["_ssh"], ["film", "sub"])
    assert read_tree(inbox / "_ssh") == read_tree(source)


@pytest.mark.parametrize("changed", ["note", "no\N{NO-BREAK SPACE}published name/note"])
def test_changed_source_ends_both_commands(lab, p2p, tmp_path, changed):
    write_tree(tmp_path, {changed: b"draft"})
    sender = p2p(lab.public[0], "share", "--once", tmp_path / changed.split("/")[0])
    invitation = invitation_of(sender)
    (tmp_path / changed).write_bytes(b"final text")
    for each in p2p(lab.lans[0][0], "fetch", invitation, tmp_path / "copy"), sender:
        assert (each.wait_end(), "has changed or vanished" in each.stderr) == (1, True)


def test_each_end_reports_that_the_other_has_left(lab, p2p, tmp_path):
    write_tree(tmp_path, {"film": os.urandom(30_000_000)})
    sender = p2p(lab.public[0], "share", "--once", tmp_path / "film")
    # Only large packets are limited, so that the download is slow, and the leave is not.
    rule = "add rule ip p2p passing meta length > 1000 limit rate over 200 kbytes/second drop"
    subprocess.run([*lab.on_router(0), "nft", rule], check=True)
    command = lab.lans[0][0], "fetch", invitation_of(sender), tmp_path / "copy", "--json", "--timeout", "600"
    first = p2p(*command)
    first.wait_output("done")
    first.stop(signal.SIGINT)
    sender.wait_output("The receiver has stopped")
    second = p2p(*command)
    second.wait_output("done")
    sender.stop(signal.SIGINT)
    assert (second.wait_end(), "The sender has stopped" in second.stderr) == (1, True)


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_signal_that_interrupts_a_finalizer_ends_the_command(lab, peers, tmp_path, name):
    write_tree(tmp_path, {"film": b"content"})
    words = name, "share", "--once", tmp_path / "film"
    sender = peers.process(*lab.public[0].command, sys.executable, "-c", SIGNAL_IN_FINALIZER, *words)
    assert (sender.wait_end(), "KeyboardInterrupt" in sender.stderr) == (130, False)


def test_fetch_from_a_stopped_sender_advises_a_new_invitation(lab, p2p, tmp_path):
    write_tree(tmp_path, {"film": os.urandom(3_000_000)})
    sender = p2p(lab.public[0], "share", "--once", tmp_path / "film")
    subprocess.run([*lab.on_router(0), "nft", "add rule ip p2p passing quota over 1 mbytes drop"], check=True)
    receiver = p2p(lab.lans[0][0], "fetch", invitation_of(sender), tmp_path / "copy", "--json", "--timeout", "3")
    receiver.wait_output("done")
    sender.stop(signal.SIGTERM)
    assert (receiver.wait_end(), "new invitation" in receiver.stderr) == (1, True)
