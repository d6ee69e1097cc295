"""Programs with a data directory that stop together pass their last messages to a peer that stays."""

import signal
import sys
import time

from tests.live.patient import DEFINE_PATIENT
from tests.live.processes import Peers

PROGRAM = f"""
{DEFINE_PATIENT}
import os, sys, time
address, name = sys.argv[1:]
with twisted_p2p.Network(join=[address], data_dir=name, config=PATIENT) as peer:
    inbox = peer.subscribe("large")
    while len(peer.connections) < 2:
        time.sleep(0.05)
    peer.when_caught_up()
    print("joined")
    input()
    for number in range(3):
        peer.broadcast([name, number, os.urandom(50_000).hex()], topic="large")
        next(inbox)
    print("stopping")
    input()
"""


def test_suspended_server_gets_the_large_messages_of_two_programs_that_stop_together(peers: Peers) -> None:
    """A large message is sent only on request, so the server's socket does not hold it."""
    server = peers.genesis()
    senders = [peers.process(sys.executable, "-c", PROGRAM, server.address, name) for name in "ab"]
    for sender in senders:
        sender.wait_output("joined")
    server.send_signal(signal.SIGSTOP)
    for sender in senders:
        sender.say("send")
    for sender in senders:
        sender.wait_output("stopping")
    for sender in senders:
        sender.say("stop")
    time.sleep(2)  # Programs that relied on each other would exit meanwhile.
    server.send_signal(signal.SIGCONT)

    assert [(sender.wait_end(), sender.stderr) for sender in senders] == [(0, "")] * 2
    server.wait_for(lambda: len(server.find("message")) >= 6, "all messages")
    received = sorted(event["message"][:2] for event in server.find("message"))
    assert received == [[name, number] for name in "ab" for number in range(3)]
