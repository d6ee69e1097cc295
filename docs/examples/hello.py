"""Start three peers in one process, and broadcast a greeting from each.

    python docs/examples/hello.py

The program exits after a second or two.
"""

import queue

from twisted_p2p import Network

NAMES = ["alice", "bob", "carol"]


def main():
    peers = {name: Network("localhost", network="hello") for name in NAMES}
    received = queue.SimpleQueue()
    for name, peer in peers.items():
        peer.on_message(lambda message, name=name: received.put((name, message.value)))
        peer.start()
    for name in NAMES[1:]:
        peers[name].join_network("127.0.0.1", peers["alice"].port)
    print(f"{NAMES[-1]} knows {len(peers[NAMES[-1]].nodes_in_network)} peers, including itself.")

    for name, peer in peers.items():
        peer.broadcast(f"Hello from {name}")
    greetings = {name: [] for name in NAMES}
    for _ in range(len(NAMES) * (len(NAMES) - 1)):
        name, text = received.get(timeout=30)
        greetings[name].append(text)
    for name, texts in greetings.items():
        print(f"{name} received: {', '.join(sorted(texts))}")

    for peer in peers.values():
        peer.stop()


if __name__ == "__main__":
    main()
