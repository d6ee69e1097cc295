"""A minimal peer that does not use twisted_p2p. It joins a network, broadcasts a message, and prints what it receives.

    python docs/examples/minimal_peer.py HOST:PORT [TEXT]

HOST:PORT is any member of an unencrypted network (--plaintext). The only dependency is PyNaCl (pip install pynacl).
Press Ctrl-C to leave the network.

This peer has no log and only one neighbour, so it cannot help other peers to catch up. The protocol is specified in
docs/internals/protocol/core.md.
"""

import base64
import json
import secrets
import socket
import sys
import threading
import time
from hashlib import sha256

from nacl.signing import SigningKey, VerifyKey

KEY, NETWORK, START = SigningKey.generate(), "p2p", int(time.time() * 1000)
ME = KEY.verify_key.encode().hex()
MORE = "p2p=13"  # the protocol level
seen, positions = set(), {}  # the bundles that have arrived, and the first missing one of each stream
requested = set()  # the bundles with which our requests have begun


def sign(*parts):
    return KEY.sign("\n".join(map(str, parts)).encode()).signature.hex()


def verify(peer, sig, *parts):
    VerifyKey(bytes.fromhex(peer)).verify("\n".join(map(str, parts)).encode(), bytes.fromhex(sig))


def record(incarnation, state):
    host, port = listener.getsockname()[:2]
    sig = sign("p2p record", NETWORK, ME, incarnation, state, host, port, MORE)
    address = {"ip_addr": host, "port": port}
    return {"peer": ME, "incarnation": incarnation, "state": state, **address, "more": MORE, "sig": sig}


def send(link, title, **fields):
    link.sendall(json.dumps({"title": title, **fields}).encode() + b"\n")


def lines(link):
    """Yield each line, with its raw chunks encoded again. An inserted line precedes the one that it interrupts."""
    file, parts = link.makefile("rb"), [b""]
    for part in file:
        if part.endswith(b"\x1d\n"):
            parts[-1] += part[:-2] + base64.b64encode(file.read(3 * int.from_bytes(file.read(4), "big")))
        elif part.endswith(b"\x1e\n"):
            parts[-1:] = parts[-1] + part[:-2], b""
        else:
            yield (parts.pop() + part).decode()
            parts = parts or [b""]


def frames(link, dialled):
    """Perform the handshake, reply to pings, and yield (title, frame, raw line) for each frame."""
    hello = {"version": 1, "network": NETWORK, "record": record(START, "alive"), "nonce": secrets.token_hex(16)}
    if dialled:
        send(link, "#HELLO", **hello)
    for line in lines(link):
        frame = json.loads(line)
        if frame["title"] == "#HELLO":
            peer, nonces = frame["record"]["peer"], (frame["nonce"], hello["nonce"])
            if not dialled:
                send(link, "#HELLO", **hello)
            send(link, "#PROOF", sig=sign("p2p proof", NETWORK, ME, peer, *nonces))
        elif frame["title"] == "#PROOF":
            verify(peer, frame["sig"], "p2p proof", NETWORK, peer, ME, *reversed(nonces))
        elif frame["title"] == "#PING":
            send(link, "#PONG", n=frame["n"])
        yield frame["title"], frame, line.rstrip("\n")


def serve(link):
    """Handle an incoming connection: a liveness probe, a request for peers, or a neighbour request."""
    for title, _, _ in frames(link, dialled=False):
        if title == "#ASK_NODES_TO_CONNECT":
            send(link, "#CONNECTABLE_NODES", nodes=[neighbour])
        elif title == "#NODE_CONN_ADDR":
            send(link, "#NODE_CONN_ANSWER", accepted=False)


def listen():
    while True:
        threading.Thread(target=serve, args=[listener.accept()[0]], daemon=True).start()


def broadcast(link, seq, text):
    group = {"id": secrets.token_hex(32), "time": round(time.time(), 3), "values": [text]}
    body = json.dumps([group])
    sig = sign("p2p bundle", NETWORK, ME, START, seq, sha256(body.encode()).hexdigest())
    head = f'{{"title":"#BROADCAST","origin":"{ME}","epoch":{START},"seq":{seq},"sig":"{sig}","messages":'
    link.sendall(f"{head}{body}}}\n".encode())


def show(bundle, line):
    origin, body = bundle["origin"], line.partition('"messages":')[2][:-1]
    digest = sha256(body.encode()).hexdigest()
    verify(origin, bundle["sig"], "p2p bundle", NETWORK, origin, bundle["epoch"], bundle["seq"], digest)
    if (origin, bundle["epoch"], bundle["seq"]) in seen:
        return
    seen.add((origin, bundle["epoch"], bundle["seq"]))
    for group in bundle["messages"]:
        for value in group["values"]:
            print(f"{origin[:8]}: {json.dumps(value)}", flush=True)


def pull(link, offers):
    """Request the bundles that a neighbour has only announced, such as large ones, or the rest of a paused range."""
    for origin, epoch, end in offers:
        first = positions.get((origin, epoch), 1)
        while (origin, epoch, first) in seen:
            first += 1
        positions[origin, epoch] = first
        if first < end and (origin, epoch, first) not in requested:
            requested.add((origin, epoch, first))
            send(link, "#PULL", streams=[[origin, epoch, first]])


host, _, port = sys.argv[1].rpartition(":")
text = sys.argv[2] if len(sys.argv) > 2 else "hello from a minimal peer"
link = socket.create_connection((host.strip("[]"), int(port)))
listener = socket.create_server((link.getsockname()[0], 0), family=link.family)
neighbour = None
try:
    for title, frame, line in frames(link, dialled=True):
        if title == "#HELLO":
            neighbour = frame["record"]
        elif title == "#PROOF":
            threading.Thread(target=listen, daemon=True).start()
            send(link, "#NODE_CONN_ADDR", urgent=True)
        elif title == "#NODE_CONN_ANSWER":
            send(link, "#DIGEST", of="streams", buckets={})
        elif title == "#POSITIONS":
            send(link, **frame)  # adopt the neighbour's positions, to receive only later bundles
            positions.update({(origin, epoch): seq for origin, epoch, seq in frame["streams"]})
        elif title == "#FRONTIER":
            pull(link, frame["streams"])
        elif title == "#FLOOR":  # the neighbour lacks what we have requested, so skip to what it has
            positions[frame["origin"], frame["epoch"]] = max(frame["asked"], frame["first"])
            pull(link, [(frame["origin"], frame["epoch"], frame["next"])])
        elif title == "#BROADCAST":
            show(frame, line)
        elif title == "#BYE":
            sys.exit(f"{sys.argv[1]} closed the link: {frame['reason']}")
        empty = title == "#DIGEST" and frame["of"] == "streams" and not frame["buckets"]
        if empty or (title == "#POSITIONS" and not frame["more"]):  # the initial comparison is complete
            send(link, "#JOINED_IN_NETWORK", record=record(START, "alive"))
            broadcast(link, 1, text)
except KeyboardInterrupt:
    send(link, "!DISCONNECT", record=record(int(time.time() * 1000), "left"))
