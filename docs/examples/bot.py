"""A chat bot that uses the Twisted API. It replies to the commands `!time` and `!echo TEXT`.

    python docs/examples/bot.py [HOST:PORT]

The bot joins the network "bot" through HOST:PORT, or through any peer on this machine. To send it commands, type them
into `p2p run --network bot`. Press Ctrl-C to leave the network.
"""

import sys
import time
from datetime import UTC, datetime

from twisted_p2p import Node

MAX_AGE = 600  # seconds; after an outage, a peer receives all that it has missed


def reply_to(message):
    """Return the reply to a message, or None if it is no command or is too old."""
    if not isinstance(message.value, str) or message.time < time.time() - MAX_AGE:
        return None
    command, _, argument = message.value.partition(" ")
    if command == "!time":
        return f"It is {datetime.now(UTC):%H:%M} UTC."
    if command == "!echo" and argument:
        return f"Echo: {argument}"
    return None


def main(address=None):
    from twisted.internet import reactor

    node = Node(reactor, network="bot")

    def on_message(message):
        reply = reply_to(message)
        if reply is not None:
            node.broadcast(reply)

    def on_joined(_):
        print(f"Joined; there are {len(node.nodes_in_network)} peers.", flush=True)

    node.on_message(on_message)
    node.startService()
    node.join_network(address).addCallback(on_joined)
    reactor.addSystemEventTrigger("before", "shutdown", node.stopService)
    reactor.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
