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
from contextlib import suppress
from hashlib import sha256

from nacl.exceptions import BadSignatureError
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
        elif part.endswith(b"\n"):
            yield (parts.pop() + part[:-1]).removesuffix(b"\r")
            parts = parts or [b""]


def frames(link, dialled):
    """Perform the handshake, reply to pings, and yield (title, frame, raw line) for each frame."""
    hello = {"version": 1, "network": NETWORK, "record": record(START, "alive"), "nonce": secrets.token_hex(16)}
    is_open = False
    if dialled:
        send(link, "#HELLO", **hello)
    for line in filter(None, lines(link)):
        frame = json.loads(line.decode(errors="replace"))  # an origin can sign text that is not UTF-8
        if frame["title"] == "#HELLO":
            peer, nonces = frame["record"]["peer"], (frame["nonce"], hello["nonce"])
            if not dialled:
                send(link, "#HELLO", **hello)
            send(link, "#PROOF", sig=sign("p2p proof", NETWORK, ME, peer, *nonces))
        elif frame["title"] == "#PROOF":
            verify(peer, frame["sig"], "p2p proof", NETWORK, peer, ME, *reversed(nonces))
            is_open = True
        elif frame["title"] == "#PING" and is_open:
            send(link, "#PONG", n=frame["n"])
        if is_open or frame["title"] in ("#HELLO", "#BYE"):
            yield frame["title"], frame, line


def serve(link):
    """Handle an incoming connection: a liveness probe, a request for peers, or a neighbour request."""
    with link, suppress(OSError):
        for title, _, _ in frames(link, dialled=False):
            if title == "#ASK_NODES_TO_CONNECT":
                send(link, "#CONNECTABLE_NODES", nodes=[neighbour])
            elif title == "#NODE_CONN_ADDR":
                send(link, "#NODE_CONN_ANSWER", accepted=False)
            elif title == "#BYE":
                return


def listen():
    while True:
        threading.Thread(target=serve, args=[listener.accept()[0]], daemon=True).start()


def broadcast(link, seq, text):
    batch = {"id": secrets.token_hex(32), "time": round(time.time(), 3), "values": [text]}
    body = json.dumps([batch])
    sig = sign("p2p bundle", NETWORK, ME, START, seq, sha256(body.encode()).hexdigest())
    head = f'{{"title":"#BROADCAST","origin":"{ME}","epoch":{START},"seq":{seq},"sig":"{sig}","messages":'
    link.sendall(f"{head}{body}}}\n".encode())


def show(bundle, line):
    """Print the messages of a new bundle. Return whether it is new and has a valid signature."""
    origin, epoch, seq = key = bundle["origin"], bundle["epoch"], bundle["seq"]
    if key in seen:
        return False
    digest = sha256(line.partition(b'"messages":')[2][:-1]).hexdigest()
    try:
        verify(origin, bundle["sig"], "p2p bundle", NETWORK, origin, epoch, seq, digest)
    except BadSignatureError:
        return False  # the signature may be disputed, which is not the neighbour's fault
    seen.add(key)
    for batch in bundle["messages"] if isinstance(bundle["messages"], list) else []:
        match batch:
            case {"values": list(values)}:
                for value in values:
                    print(f"{origin[:8]}: {json.dumps(value)}", flush=True)
    return True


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
neighbour, is_live = None, False
try:
    for title, frame, line in frames(link, dialled=True):
        is_compared = False
        if title == "#HELLO":
            if not frame.get("baseline"):
                send(link, "#BYE", reason="not-joined-yet")
                sys.exit(f"{sys.argv[1]} has not joined a network yet.")
            neighbour = frame["record"]
        elif title == "#PROOF":
            threading.Thread(target=listen, daemon=True).start()
            send(link, "#NODE_CONN_ADDR", urgent=True)
        elif title == "#NODE_CONN_ANSWER":
            if not frame["accepted"]:
                send(link, "#BYE", reason="done")
                sys.exit(f"{sys.argv[1]} refused the neighbour request.")
            send(link, "#DIGEST", of="streams", buckets={})
        elif title == "#DIGEST" and not is_live:
            is_compared = frame["of"] == "streams" and not frame["buckets"]
        elif title == "#POSITIONS" and not is_live:
            send(link, **frame)  # adopt the neighbour's positions, to receive only later bundles
            positions.update({(origin, epoch): seq for origin, epoch, seq in frame["streams"]})
            is_compared = not frame.get("more")
        elif title in ("#FRONTIER", "#POSITIONS"):
            pull(link, frame["streams"])
        elif title == "#FLOOR":  # the neighbour lacks what we have requested, so skip to what it has
            stream = frame["origin"], frame["epoch"]
            positions[stream] = max(positions.get(stream, 1), frame["first"])
            pull(link, [(*stream, frame["next"])])
            requested.discard((*stream, frame["asked"]))
        elif title == "#BROADCAST" and show(frame, line):
            pull(link, [(frame["origin"], frame["epoch"], frame["seq"])])  # any bundles that are missing before it
        elif title == "#BYE":
            sys.exit(f"{sys.argv[1]} closed the link: {frame['reason']}")
        if is_compared:  # the initial comparison is complete
            is_live = True
            send(link, "#JOINED_IN_NETWORK", record=record(START, "alive"))
            broadcast(link, 1, text)
    sys.exit(f"{sys.argv[1]} closed the connection.")
except KeyboardInterrupt:
    send(link, "!DISCONNECT", record=record(int(time.time() * 1000), "left"))
    send(link, "#BYE", reason="leaving")
    link.settimeout(3)
    with suppress(OSError):
        while link.recv(65536):  # closing with unread data resets the connection, which can discard our last frames
            pass
