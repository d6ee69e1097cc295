"""A terminal chat: broadcast each line of input, and print the messages of other peers.

    python docs/examples/chat.py --lan              discover other chat peers on the LAN
    python docs/examples/chat.py PORT               create a network on this machine, on PORT (0: any free port)
    python docs/examples/chat.py PORT HOST:PORT     join the network through the peer at HOST:PORT
    NICK=ann python docs/examples/chat.py --lan     use a nickname
    DATA=ann python docs/examples/chat.py --lan     store the identity and log in the folder "ann", to survive crashes

The network is named "chat", so `p2p run --network chat` can join it. Press Ctrl-D to leave the network.
"""

import os
import re
import sys
import time
from collections import deque

from twisted_p2p import MessageTooBig, Network, NotJSON, P2PError


def sanitise(value):
    """Replace control characters, so that untrusted text cannot manipulate the terminal."""
    return re.sub(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]", "?", str(value))


def age_of(message):
    """Return a prefix that marks a message from days ago, which arrives after an absence."""
    days = (time.time() - message.time) / 86_400
    return f"({days:.0f} d ago) " if days >= 1 else ""


def main():
    nick, is_lan = os.environ.get("NICK"), sys.argv[1] == "--lan"
    peer = Network(
        network="chat", lan=is_lan, about={"nick": nick} if nick else {}, data_dir=os.environ.get("DATA") or None
    )
    on_screen = deque(maxlen=10)  # a typed line may answer any of these, so every peer must print them first

    def show(message):
        on_screen.append(message)
        name = peer.about(message.origin).get("nick", message.origin[:8])
        print(f"{age_of(message)}<{sanitise(name)}>", sanitise(message.value), flush=True)

    peer.on_message(show)
    peer.start(0 if is_lan else sys.argv[1])
    with peer:  # leaves the network on exit, even after an exception
        if is_lan:
            peer.join_network()  # LAN discovery
            print(f"You are <{peer.id[:8]}>. Peers on the LAN can discover you.", flush=True)
        else:
            if len(sys.argv) > 2:
                peer.join_network(sys.argv[2], timeout=10)
            print(f"You are <{peer.id[:8]}>. Other peers can join at 127.0.0.1:{peer.port}.", flush=True)
        for line in sys.stdin:
            if line.strip():
                try:
                    peer.broadcast(line.rstrip("\n"), after=on_screen.copy())
                except (MessageTooBig, NotJSON) as error:
                    print(error, flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    try:
        main()
    except P2PError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        pass
