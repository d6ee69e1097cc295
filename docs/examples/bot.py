"""A bot in a Twisted program: it answers the messages !time, and !echo with some words.

    python docs/examples/bot.py [HOST:PORT]

It joins the network "bot" through HOST:PORT, or through any peer on this machine. To talk to it, type into
`p2p run --network bot`. Ctrl-C leaves the network.
"""

import sys
from datetime import datetime, timezone

from twisted_p2p import Node


def answer_to(text):
    """The answer to a message; None: there is none."""
    command, _, words = text.partition(" ")
    if command == "!time":
        return f"It is {datetime.now(timezone.utc):%H:%M} UTC."
    if command == "!echo" and words:
        return f"Echo: {words}"
    return None


def main(address=None):
    from twisted.internet import reactor

    node = Node(reactor, network="bot")

    def heard(message):
        answer = answer_to(message.value) if isinstance(message.value, str) else None
        if answer is not None:
            node.broadcast(answer)

    def joined(_):
        print(f"Joined; there are {len(node.nodes_in_network)} peers.", flush=True)

    node.on_message(heard)
    node.startService()
    node.join_network(address).addCallback(joined)
    reactor.addSystemEventTrigger("before", "shutdown", node.stopService)
    reactor.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
