"""The benchmark scenarios, which are the same for every system and return their measurements."""

import time
from collections.abc import Callable
from typing import Any

import attrs

from tests.bench.network import Network, wait

PUBLISHER = 1
"""The single publisher. It is neither the genesis peer, through which all join, nor the root of the bare relay's tree.
"""
JOIN_SETTLING = 15.0
"""Seconds after a join until the network is idle, and neighbours have dialled each other back."""
WARM_UP_MESSAGES = 50
"""The number of warm-up messages, during which the broadcast tree forms."""
LOW_DELIVERY_RATE = 320.0
"""A rate in deliveries per second that leaves the machine mostly idle."""
TURN_RATE = 20.0
"""The messages per second of all peers that take turns. Each message arrives before the next is sent."""


@attrs.frozen
class Load:
    """The workload.

    Attributes:
        messages: The total number of messages from all publishers in a throughput run.
        size: The message size in bytes.
        burst: The number of messages broadcast per turn.
        idle: The duration of the idle measurement, in seconds.
        steady: The duration of the latency measurement, in seconds. The warm-up takes half as long.
    """

    messages: int = 60_000
    size: int = 100
    burst: int = 100
    idle: float = 10.0
    steady: float = 5.0


def warm(network: Network, load: Load, publishers: list[int]) -> None:
    """Publish a few messages, so that the broadcast tree forms, unless these publishers have already done so."""
    if network.warmed_up.issuperset(publishers):
        return
    network.warmed_up.update(publishers)
    count = max(2, WARM_UP_MESSAGES // len(publishers))
    network.publish(dict.fromkeys(publishers, count), 100, 1, 2 * count / load.steady)


def one(network: Network, load: Load) -> dict[str, Any]:
    """Measure one publisher at full speed."""
    warm(network, load, [PUBLISHER])
    return network.publish({PUBLISHER: load.messages}, load.size, load.burst)


def everyone(network: Network, load: Load) -> dict[str, Any]:
    """Measure all peers publishing at full speed."""
    peers = [*range(len(network.workers))]
    warm(network, load, peers)
    return network.publish(dict.fromkeys(peers, load.messages // len(peers)), load.size, load.burst)


def latency(network: Network, load: Load) -> dict[str, Any]:
    """Measure the latency to the last peer, for single messages in an idle network."""
    warm(network, load, [PUBLISHER])
    rate = min(40.0, LOW_DELIVERY_RATE / len(network.workers))
    return network.publish({PUBLISHER: max(50, int(load.steady * rate))}, load.size, 1, rate)


def turns(network: Network, load: Load) -> dict[str, Any]:
    """Measure the latency to the last peer, for single messages from all peers in turn."""
    peers = [*range(len(network.workers))]
    warm(network, load, peers)
    rate = TURN_RATE / len(peers)
    return network.publish(dict.fromkeys(peers, max(2, round(load.steady * rate))), load.size, 1, rate)


def big(network: Network, load: Load) -> dict[str, Any]:
    """Measure 64 KiB messages at full speed."""
    warm(network, load, [PUBLISHER])
    return network.publish({PUBLISHER: max(20, load.messages // 300)}, 65_536, 1)


def idle(network: Network, load: Load) -> dict[str, Any]:
    """Measure a network without application traffic."""
    time.sleep(JOIN_SETTLING)
    before = network.usage()
    time.sleep(load.idle)
    after = network.usage()
    share = (after.at - before.at) * len(network.workers)
    return {
        "core_percent": (after.cpu - before.cpu) / share * 100,
        "bytes_a_second": (after.wire - before.wire) / share,
        "frames_a_second": (after.frames - before.frames) / share,
        "pss_mib": network.memory(),
    }


def late(network: Network, load: Load) -> dict[str, Any]:
    """Measure how long a new peer takes to receive the full history."""
    warm(network, load, [PUBLISHER])
    published = network.publish({PUBLISHER: load.messages}, load.size, load.burst)
    count = load.messages + WARM_UP_MESSAGES
    worker = network.join_late()
    before, begin = network.usage(), time.monotonic()
    worker.send(do="join", ports=network.ports)
    [report] = wait([worker], [count])
    after = network.usage()
    wall = report["last"] - begin
    return {
        "seconds": wall,
        "a_second": report["got"] / wall,
        "cpu_us": (after.cpu - before.cpu) / max(1, report["got"]) * 1e6,
        "lost": published["lost"] + count - report["got"],
        "wrong": published["wrong"] + report["wrong"],
    }


SCENARIOS: dict[str, Callable[[Network, Load], dict[str, Any]]] = {
    "idle": idle,
    "latency": latency,
    "turns": turns,
    "one": one,
    "all": everyone,
    "big": big,
    "late": late,
}
"""Ordered so that no scenario disturbs the next. The join time is added to the results of each."""
