"""A blockchain: each line that you type is a transaction, and all peers agree on one chain of blocks with all of them.

    python docs/examples/blockchain.py FOLDER --lan              share a chain with all who do so in your network
    python docs/examples/blockchain.py FOLDER PORT [HOST:PORT]   start one at PORT (0: any), or share that of HOST:PORT

FOLDER has the peer's key and its log, so that it can continue after a crash. The end of the input (Ctrl-D) leaves.

Transactions and blocks are broadcast with different topics. If a peer lacks blocks, because it is new, or because two
blocks were found at the same time, it asks one other peer for them. A block contains the hash of the block before, and
a number that makes its own hash a low one. It takes much work to find such a number, so it is expensive to change the
past. With an archive (p2p archive --network blockchain), a new peer gets all blocks even if no other peer is left.
"""

import json
import random
import sys
import threading
import time
from contextlib import suppress
from hashlib import sha256

from twisted_p2p import Gap, Network, NotRunning, P2PError, PeerAway

EASY = 2**244  # one of 4,096 hashes is below this number
PAGE = 200  # how many blocks an answer has
chain = [{"height": 0, "previous": "", "said": {}, "by": "nobody", "work": 0}]
said = {}  # all transactions that were broadcast, by the ids of their messages


def digest(block):
    return sha256(json.dumps(block, sort_keys=True).encode()).hexdigest()


def is_next(last, block):
    """Whether a block can follow another one. Anybody may have sent it."""
    return (
        isinstance(block, dict)
        and block.keys() == chain[0].keys()
        and isinstance(block["said"], dict)
        and (block["height"], block["previous"]) == (last["height"] + 1, digest(last))
        and int(digest(block), 16) < EASY
    )


def better(blocks):
    """Compare two chains: the longer one is better. If both have the same length, the lower last hash is better."""
    return len(blocks), -int(digest(blocks[-1]), 16)


def take(start, blocks):
    """Replace our blocks from a height on, if this makes a better chain. Returns whether the new blocks fit to ours."""
    new = chain[:start]
    for block in blocks:
        if not (new and is_next(new[-1], block)):
            return False
        new.append(block)
    if better(new) > better(chain):
        old, chain[:] = chain[:], new
        for block in new:
            if block not in old:
                show(block)
    return True


def show(block):
    text = f"Block {block['height']} by {block['by']}: {', '.join(map(str, block['said'].values()))}"
    # Anybody may have sent this, so remove characters that could control the terminal.
    print("".join(c if c.isprintable() else "?" for c in text), flush=True)


def catch_up(peer, others):
    """Ask one peer after the other for the blocks that follow our last common one, until one answers."""
    for other in others:
        start, step = max(1, len(chain) - 1), 1
        try:
            while not take(start, blocks := peer.ask(other, start, topic="chain", timeout=5)) and start > 1:
                start, step = max(1, start - step), 2 * step
            while len(blocks) == PAGE and take(len(chain), blocks := peer.ask(other, len(chain), topic="chain")):
                pass
            return
        except P2PError as error:  # for example, it has left
            print(f"{other[:8]} has no blocks for us. {error}", flush=True)


def mine(peer):
    """Look for the next block, whenever there are transactions that are not in a block yet."""
    name = peer.peer[:8]
    while True:
        last, done = chain[-1], {each for block in chain for each in block["said"]}
        left = dict([pair for pair in list(said.items()) if pair[0] not in done][:PAGE])
        block = {"height": last["height"] + 1, "previous": digest(last), "said": left, "by": name}
        block["work"] = random.getrandbits(50)
        while left and chain[-1] is last and int(digest(block), 16) >= EASY:
            block["work"] += 1
        if left and chain[-1] is last:
            with suppress(NotRunning):  # the program ends
                peer.broadcast(block, topic="block")
        while chain[-1] is last and len(left) == min(PAGE, len(said.keys() - done)):
            time.sleep(0.01)


def follow(peer, items, after=0):
    """Handle messages of others and of this peer. Returns the cursor of the last one."""
    for item in items:
        after = item.cursor
        if isinstance(item, Gap):
            continue
        if item.topic == "transaction" and isinstance(item.value, str) and len(item.value) < 500:
            said[item.id] = item.value
        elif item.topic == "block" and isinstance(item.value, dict):
            height = item.value.get("height")
            is_news = isinstance(height, int) and height >= len(chain) - 1 and item.value != chain[-1]
            if is_news and not take(height, [item.value]) and item.origin != peer.peer:
                catch_up(peer, [item.origin, *others_of(peer)])
    return after


def others_of(peer):
    others = [node["peer"] for node in peer.nodes_in_network if node["peer"] != peer.peer]
    return random.sample(others, min(3, len(others)))


def main(folder, port, *address):
    peer = Network(network="blockchain", lan=port == "--lan", data_dir=folder)
    peer.on_direct(lambda question: chain[question.value :][:PAGE], topic="chain")
    peer.start(0 if port == "--lan" else port)
    with peer:
        if address or port == "--lan":
            peer.join_network(*address, timeout=10)
        with suppress(PeerAway):  # there is no archive
            follow(peer, peer.all_messages(own=True, timeout=0.5))
        cursor = follow(peer, peer.messages(after=0, own=True, timeout=0.5))  # the messages in our own log
        catch_up(peer, others_of(peer))
        print(f"You are {peer.peer[:8]} at 127.0.0.1:{peer.port}, and have {len(chain) - 1} blocks.", flush=True)
        threading.Thread(target=follow, args=[peer, peer.messages(after=cursor, own=True)], daemon=True).start()
        threading.Thread(target=mine, args=[peer], daemon=True).start()
        for line in sys.stdin:
            if line.strip():
                peer.broadcast(line.strip(), topic="transaction")


if __name__ == "__main__":
    if len(sys.argv) not in (3, 4):
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except P2PError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        pass
