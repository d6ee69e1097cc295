"""Sends commands to devices that are often off.

Run `python fleet.py server HOST:PORT`, and type `DEVICE_ID COMMAND`, or `?` for the outstanding commands.
On each device, run `python fleet.py NAME HOST:PORT SERVER_ID`. The address is that of a peer which is always on.
"""

import sys
import threading
import time

from twisted_p2p import CannotPost, Network

MAX_AGE = 86_400
Result = tuple[str, str]  # the id of a command, and its outcome


def run_device(peer, server):
    def execute(command):
        if command.origin != server or not command.to:
            return
        is_expired = time.time() - command.time > MAX_AGE
        if not is_expired:
            print("Executing", command.value, flush=True)
        peer.post(server, (command.id, "expired" if is_expired else "done"), topic="results")

    peer.subscribe("commands", execute, type=str, name="commands")
    threading.Event().wait()


def show_outstanding(peer):
    results = peer.subscribe("results", type=Result, after=0, timeout=0)
    answered = {(result.origin, result.value[0]) for result in results}
    commands = peer.subscribe("commands", own=True, after=0, timeout=0)
    outstanding = [each for each in commands if each.origin == peer.id and (each.to, each.id) not in answered]
    for command in outstanding:
        print(command.to[:8], command.value, "-", peer.who_has(command.id, timeout=0))
    print(len(outstanding), "outstanding", flush=True)


def run_server(peer):
    def show(result):
        print("Result from", result.origin[:8], result.value[1], flush=True)

    peer.subscribe("results", show, type=Result, name="results")
    for line in sys.stdin:
        device, _, command = line.strip().partition(" ")
        if not command:
            show_outstanding(peer)
            continue
        try:
            peer.post(device, command, topic="commands")
            print("Posted.", flush=True)
        except (CannotPost, ValueError) as error:
            print(error, flush=True)


name, address, *server = sys.argv[1:]
with Network(network="fleet", join=[address], data_dir=name) as peer:
    peer.join_network(timeout=None)
    print("This is", peer.id, flush=True)
    if server:
        run_device(peer, server[0])
    else:
        run_server(peer)
