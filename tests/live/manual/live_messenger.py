"""Runs the messenger of the recipe on three hosts, of which one is behind NAT."""

import re
import signal
import sqlite3
import sys
from contextlib import closing

import attrs
import pytest

from tests.live.manual.live_examples import DOCS
from tests.live.manual.live_recipes import shown
from tests.live.natlab import NatLab, available
from tests.released import PREVIOUS, unpack
from twisted_p2p import Network


@pytest.fixture
def lab(peers):
    if why_not := available():
        pytest.skip(why_not)
    with NatLab(2, [1]) as lab:
        yield lab
        peers.destroy()


def test_message_and_tick_pass_through_an_older_peer_that_cannot_read_them(lab, peers, tmp_path):
    """After they have met, Ann and Bob are never online together, and each run ends with SIGKILL."""
    code = unpack(PREVIOUS / "code.tar.xz", tmp_path / "code")
    host = attrs.evolve(lab.public[0], command=(*lab.public[0].command, "env", f"PYTHONPATH={code}"))
    (tmp_path / "mail.toml").write_text(shown("messenger", "departed_keep"), encoding="utf-8")
    options = "--genesis", "--open", "--network", "mail", "--config", "mail.toml", "--data-dir", "server"
    server = peers.peer(*options, host=host)

    def start(nick, host):
        process = peers.process(*host.command, sys.executable, DOCS / "examples/messenger.py", nick, server.address)
        process.wait_output(f"ready {nick}")
        return process

    def wait_stored(count):
        server.wait_for(lambda: len(server.find("message")) >= count, f"{count} messages")

    bob = start("bob", lab.lans[0][0])
    bob.end_input()
    assert bob.wait_end() == 0, bob.output

    ann = start("ann", lab.public[1])
    ann.say("/who", "@carl hello", "@Bob the code is swordfish")
    ann.wait_output("to bob")
    assert "offline bob" in ann.stdout
    assert "Not sent: 0 peers match 'carl'" in ann.stdout
    wait_stored(1)
    ann.stop(signal.SIGKILL)
    with closing(sqlite3.connect(tmp_path / "ann.db")) as db, db:  # as after a crash before a broadcast
        db.execute("INSERT INTO mail SELECT peer, 'unsent', 'see you', 'to', 0 FROM mail")

    bob = start("bob", lab.lans[0][0])
    bob.wait_output("swordfish")
    wait_stored(2)
    bob.stop(signal.SIGKILL)

    ann = start("ann", lab.public[1])
    ann.wait_output("✓ bob")
    ann.end_input()
    assert ann.wait_end() == 0, ann.output

    bob = start("bob", lab.lans[0][0])
    bob.wait_output("see you")
    bob.say("/history")
    bob.end_input()
    assert bob.wait_end() == 0, bob.output
    assert re.findall(r"from ann \S+ (.*)", bob.stdout) == ["see you", "the code is swordfish", "see you"]

    server.stop()
    ann = start("ann", lab.public[1])
    ann.say("@bob the server is down")
    ann.wait_output("the server is down")

    stored = b"".join(path.read_bytes() for path in (tmp_path / "server").rglob("*") if path.is_file())
    assert f'"{server.find("message")[0]["topic"]}"'.encode() in stored
    # Bytes values are stored as Base64, in which the text could have any of three alignments.
    assert not re.search(b"swordfish|c3dvcmRmaXNo|N3b3JkZmlz|zd29yZGZpc", stored)


def test_old_mailbox_forgotten_contact_all_scripts_unsent_lines_and_ctrl_c(lab, peers, tmp_path):
    with Network() as gone:
        contact = gone.id
    text = "山田\u3000太郎 می\u200cروم 10\u00a0km 👩\u200d💻"
    with closing(sqlite3.connect(tmp_path / "ann.db")) as db, db:  # as release 1.7.0 writes it
        db.execute("CREATE TABLE mail (peer, key, text, state, cursor, UNIQUE (peer, key))")
        db.execute("INSERT INTO mail VALUES (?, 'A1', ?, '✓', 1)", (contact, f"{text}\x1b[2J\u202e"))
    ann = peers.process(*lab.public[0].command, sys.executable, DOCS / "examples/messenger.py", "ann")
    ann.say("/history", "/who", "hello", f"@{'0' * 64} invalid", f"@{contact.upper()} again")
    ann.wait_output(f"to  ({contact[:8]}) again")
    assert f"{text}?[2J?\nforgotten  ({contact[:8]}) {contact}\nNot sent: type @NAME" in ann.stdout
    assert ann.stdout.count("Not sent") == 2
    ann.wait_idle()  # If a signal arrives just before Python blocks in read(), its handler waits for the next line.
    assert ann.stop(signal.SIGINT) == 0 and "Traceback" not in ann.stderr
