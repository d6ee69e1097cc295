"""Posts between peers that are killed, stopped and partitioned at random.

Whenever `who_has` confirms a post, its recipient's log must have it. Once all peers are back, each post that a member's
log has must have reached its recipient's consumer, in order and without an unmarked repeat, and no other peer's. Its
receipt must then be `has`, or `lost` for a value that the validators reject, and no post may count as open.
"""

import logging
import random
import sys
from collections import Counter

from tests.sim.seed_runner import run_seeds
from twisted_p2p import LAN, Message
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.sim.fault_plan import FaultPlan, FaultStep
from twisted_p2p.sim.fuzz import FuzzResult
from twisted_p2p.testing import MemoryNetwork

STEPS = ["post"] * 6 + ["invalid", "broadcast", "ask", "ask", "kill", "stop", "start", "start", "split", "heal"]


def generate_plan(seed: int) -> FaultPlan:
    chance, at, steps = random.Random(seed), 0.0, []
    for _ in range(chance.randrange(20, 80)):
        at += chance.choice([0, 0.001, 0.02, 0.06, 1, 10])
        steps.append(FaultStep(at, chance.choice(STEPS), chance.getrandbits(32)))
    return FaultPlan(seed, chance.randrange(3, 7), LAN, (0, 0), 0, 0, tuple(steps))


class Run:
    """The first peer stays on. A value is the number of its post, negated if the recipient must reject it."""

    def __init__(self, plan: FaultPlan) -> None:
        self.network = MemoryNetwork(seed=plan.seed)
        self.nodes = [self.network.node(start=False) for _ in range(plan.peers)]
        self.received: list[list[Message]] = [[] for _ in self.nodes]
        self.off, self.sent, self.violations, self.happened = set(), [], [], Counter()
        for index in range(plan.peers):
            self.begin(index)
        self.network.settle()

    def begin(self, index: int) -> None:
        node = self.nodes[index]
        node.validate(lambda message: message.origin == node.id or message.value > 0, "mail")
        node.subscribe("mail", self.received[index].append, on_gap=lambda _: None, name="mail")
        node.startService()

    def start(self, index: int) -> None:
        self.off.remove(index)
        self.nodes[index] = self.network.restart(self.nodes[index], start=False)
        self.begin(index)

    def read(self, index: int) -> list[Message]:
        async def read() -> list[Message]:
            items = self.nodes[index].messages(after=0, own=True, topic="mail", timeout=0)
            return [each async for each in items if isinstance(each, Message)]

        return self.network.result(read())

    def take(self, step: FaultStep) -> None:
        chance = random.Random(step.chance)
        index = chance.choice([each for each in range(len(self.nodes)) if each not in self.off])
        node, other = self.nodes[index], chance.choice([each for each in range(len(self.nodes)) if each != index])
        self.happened[step.what] += 1
        if step.what in ("post", "invalid"):
            value = self.happened.total() * (1 if step.what == "post" else -1)
            posted = node.post(self.nodes[other].id, value, "mail")
            posted.addCallback(lambda sent: self.sent.append((index, other, value, sent)))
        elif step.what == "broadcast":
            node.broadcast(0)
        elif step.what == "ask" and (own := [each for each in self.sent if each[0] == index]):
            self.check_early_receipt(*chance.choice(own))
        elif step.what in ("kill", "stop") and index:
            self.off.add(index)
            self.network.kill(node) if step.what == "kill" else self.network.result(node.stopService(), 600)
        elif step.what == "start" and self.off:
            self.start(chance.choice(sorted(self.off)))
        elif step.what == "split":
            self.network.partition([node], [each for each in self.nodes if each is not node])
        elif step.what == "heal":
            self.network.heal()

    def check_early_receipt(self, sender: int, recipient: int, value: int, sent: str) -> None:
        receipt = self.network.result(self.nodes[sender].who_has(sent, timeout=0))
        self.happened["confirmed early"] += bool(receipt.has)
        if receipt.has and recipient not in self.off and sent not in [each.id for each in self.read(recipient)]:
            self.violations.append(f"false receipt: peer {recipient} lacks post {value}")

    def check_end(self) -> None:
        self.network.heal()
        for index in sorted(self.off):
            self.start(index)
        self.network.settle(600)
        self.network.advance(5)
        for sender, node in enumerate(self.nodes):
            posts = [each for each in self.read(sender) if each.origin == node.id]
            if missing := {each[3] for each in self.sent if each[0] == sender} - {each.id for each in posts}:
                self.violations.append(f"lost: the log of peer {sender} lacks {len(missing)} of its posts")
            for recipient, other in enumerate(self.nodes):
                self.check_pair(sender, recipient, [each for each in posts if each.to == other.id])
            if still_open := internals_of(node).post_ledger.count_open():
                self.violations.append(f"open: peer {sender} still counts {still_open}")

    def check_pair(self, sender: int, recipient: int, posts: list[Message]) -> None:
        node, got = self.nodes[sender], list[int]()
        for each in self.received[recipient]:
            if each.origin == node.id and not (each.repeated and each.value in got):
                got.append(each.value)
        if got != (expected := [each.value for each in posts if each.value > 0]):
            self.violations.append(f"delivery: peer {recipient} has got {got} of peer {sender}, not {expected}")
        for post in posts:
            receipt = self.network.result(node.who_has(post.id, timeout=0))
            if (receipt.has if post.value > 0 else receipt.lost) != (post.to,):
                self.violations.append(f"receipt: {receipt} for post {post.value} of peer {sender}")


def play(plan: FaultPlan) -> FuzzResult:
    run, at = Run(plan), 0.0
    for step in plan.steps:
        run.network.advance(step.at - at)
        at = step.at
        run.take(step)
    run.check_end()
    return FuzzResult(plan, run.violations, run.happened, 0)


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # Each invalid post causes a warning.
    sys.exit(run_seeds("tests.sim.post_fuzz", __doc__, generate_plan, play))
