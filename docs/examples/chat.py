"""A chat: each line that you type is sent to everybody, and the messages of the others are printed.

    python docs/examples/chat.py --lan              talk with all who do the same in your local network
    python docs/examples/chat.py PORT               start a network on this machine, at PORT (0: any free port)
    python docs/examples/chat.py PORT HOST:PORT     join the network of the peer at HOST:PORT
    NICK=ann python docs/examples/chat.py --lan     the same with a name, which everybody sees
    DATA=ann python docs/examples/chat.py --lan     the same, and a crash loses nothing: the folder "ann" keeps all

The network is named "chat", so `p2p run --network chat` joins it. The end of the input (Ctrl-D) leaves the network.
"""

import os
import sys

from twisted_p2p import MessageTooBig, Network, NotJSON, P2PError


def readable(value):
    """Remove characters that could control the terminal: anybody may have sent this text."""
    return "".join(c if c.isprintable() else "?" for c in str(value))


def main():
    nick, is_lan = os.environ.get("NICK"), sys.argv[1] == "--lan"
    peer = Network(
        network="chat", lan=is_lan, about={"nick": nick} if nick else {}, data_dir=os.environ.get("DATA") or None
    )

    def show(message):
        name = peer.about(message.origin).get("nick", message.origin[:8])
        print(f"<{readable(name)}>", readable(message.value), flush=True)

    peer.on_message(show)
    peer.start(0 if is_lan else sys.argv[1])
    with peer:  # this leaves the network in any case
        if is_lan:
            peer.join_network()  # finds the others
            print(f"You are <{peer.peer[:8]}>, and others find you.", flush=True)
        else:
            if len(sys.argv) > 2:
                peer.join_network(sys.argv[2], timeout=10)
            print(f"You are <{peer.peer[:8]}>, and others may join you at 127.0.0.1:{peer.port}.", flush=True)
        for line in sys.stdin:
            if line.strip():
                try:
                    peer.broadcast(line.rstrip("\n"))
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
