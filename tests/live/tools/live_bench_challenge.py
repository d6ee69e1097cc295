"""Runs the benchmark of Fly.io's broadcast challenge on one simulated network."""

from statistics import median

from tests.bench.challenge import LATENCY, PEERS, measure
from twisted_p2p import LAN


def test_default_profile_stays_within_the_limits_of_the_challenge() -> None:
    result = measure(LAN, seed=0, seconds=10)
    assert PEERS - 1 <= result.frames / len(result.delays) < 60
    assert LATENCY < median(result.delays) < 0.4
    assert max(result.delays) < 0.6
