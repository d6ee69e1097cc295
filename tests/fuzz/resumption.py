"""Fuzzes tunnel connections whose trunks are cut at any byte, stall, and overtake each other.

Applications write, pause, half-close, close and reset at random meanwhile. Each application must see what it would on
one unbroken trunk, and all state must be released. The command continues after a failure, and then prints the failed
seeds.

python -m tests.fuzz.resumption [SEEDS [FIRST]]
"""

import random
import sys
import traceback

from tests.core.trunks.trunk_pairs import PoolPair
from tests.fuzz.choices import Choices
from tests.fuzz.tunnel import CONNECTIONS, End, check_outcome, close_all


def fuzz_resumption(data: bytes) -> None:
    """Check that the applications see what they would on one unbroken trunk."""
    choices, pair, ends = Choices(data), PoolPair(timeout=1e6), ([], [])
    pair.server.tunnels.acceptor_of = lambda *_: lambda channel: ends[1].append(End(channel, not choices.chance(4)))
    pair.connect()
    for _ in range(CONNECTIONS):
        pair.client.open("b", ":t", lambda channel: ends[0].append(End(channel, not choices.chance(4))))
    pair.carry()
    while choices.left:
        step, side = choices.below(16), choices.below(2)
        line = choices.pick(pair.lines) if choices.chance(4) else pair.lines[-1]
        if step < 4:
            choices.pick(ends[side]).act(choices)
        elif step < 11:
            line.carry(side, choices.pick((choices.below(60), choices.below(60_000), 2**30, 2**30)))
        elif step == 11:
            line.trunks[side].close()
        elif step == 12:
            pair.clock.advance(choices.pick((1, 4)))
        elif step == 13:
            trunk = line.trunks[side]
            trunk.on_drained() if trunk.is_congested else trunk.on_congested()
        else:
            if step == 14:
                line.trunks[0].close()
            pair.connect(is_relayed=choices.chance(2), dialler=int(choices.chance(4)))
        if choices.chance(2):
            pair.clock.advance(0)

    def settle():
        """Keep the trunks that still work, so that no further move hides a lost frame."""
        for line in pair.lines:
            for trunk in line.trunks:
                trunk.close() if any(each.is_closed for each in line.trunks) else trunk.on_drained()
        pair.carry()
        if pair.client.trunk_to("b") is None:
            pair.connect()
        pair.wait(4)

    settle()
    close_all(ends, settle)
    check_outcome(ends, is_cut=False)
    pair.assert_released()


def run_seeds(count: int = 2_000, first: int = 0) -> None:
    """Run random inputs of all lengths, so that the last cut falls into every phase of a connection."""
    failed = []
    for seed in range(first, first + count):
        rng = random.Random(seed)
        try:
            fuzz_resumption(rng.randbytes(rng.randrange(40, 900)))
        except Exception:  # noqa: BLE001  # reported, so that the remaining seeds still run
            traceback.print_exc()
            failed.append(seed)
    assert not failed, f"The seeds {failed} have failed. To reproduce: python -m tests.fuzz.resumption 1 {failed[0]}"


if __name__ == "__main__":
    run_seeds(*map(int, sys.argv[1:]))
    print("All seeds have passed.")
