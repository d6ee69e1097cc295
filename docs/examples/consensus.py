"""A counter that three peers replicate with Raft. Run `python consensus.py a|b|c KEY_FILE [HOST:PORT]`."""

import pickle
import queue
import sys

from pysyncobj import SyncObj, SyncObjConf, SyncObjException
from pysyncobj.batteries import ReplCounter
from pysyncobj.node import Node as RaftNode
from pysyncobj.transport import Transport

from twisted_p2p import Direct, Network, P2PError

name, key_file, *addresses = sys.argv[1:]
# Unpickling runs code of the sender's choice, so only the holders of the key may join.
peer = Network(network="consensus", network_key_file=key_file, data_dir=f"raft-{name}", about={"nick": name})


class PeerTransport(Transport):
    def __init__(self, raft: SyncObj, me: RaftNode, others: set[RaftNode]) -> None:
        super().__init__(raft, me, others)
        self.others = others
        self.ids: dict[RaftNode, str] = {}
        self.inbox: queue.Queue[Direct] = queue.Queue(1000)
        peer.on_direct(self.inbox.put, topic="raft")
        raft.addOnTickCallback(self.tick)

    def tick(self) -> None:
        """Report connections and messages in PySyncObj's own thread."""
        before = self.ids
        self.ids = {RaftNode(each.nick): each.id for each in peer.peers if RaftNode(each.nick) in self.others}
        for node in before.keys() - self.ids.keys():
            self._onNodeDisconnected(node)
        for node in self.ids.keys() - before.keys():
            self._onNodeConnected(node)
        for _ in range(self.inbox.qsize()):
            sender, message = pickle.loads(self.inbox.get().value)  # noqa: S301 (see above)
            self._onMessageReceived(RaftNode(sender), message)

    def send(self, node: RaftNode, message: object) -> bool:
        try:
            peer.send(self.ids[node], pickle.dumps((name, message)), topic="raft", wait=False)
        except KeyError, P2PError:
            return False  # Raft repeats it
        return True


with peer:
    counter, options = ReplCounter(), SyncObjConf(journalFile=f"raft-{name}.log", fullDumpFile=f"raft-{name}.dump")
    others = {"a", "b", "c"} - {name}
    raft = SyncObj(name, others, options, [counter], nodeClass=RaftNode, transportClass=PeerTransport)
    try:
        peer.join_network(addresses or None)
        print(f"Listening on port {peer.port}. Press Enter to count.", flush=True)
        for _ in sys.stdin:
            try:
                print(f"Committed {counter.inc(sync=True, timeout=10)}.", flush=True)
            except SyncObjException:
                print("No majority has confirmed it. It may still be committed.", flush=True)
    finally:
        raft.destroy_synchronous()
