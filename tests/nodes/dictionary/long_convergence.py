"""Tests that replicas converge under random faults."""

from hypothesis import HealthCheck, example, given, note, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.dictionary.cluster import DictionaryCluster
from tests.scale import sized

PEERS = st.integers(0, 3)
KEYS = st.sampled_from("abc")
STEPS = st.one_of(
    st.tuples(st.just("set"), PEERS, KEYS),
    st.tuples(st.just("set"), PEERS, KEYS),
    st.tuples(st.just("delete"), PEERS, KEYS),
    st.tuples(st.just("kill"), PEERS),
    st.tuples(st.just("restart"), PEERS),
    st.tuples(st.just("cut"), st.sets(PEERS, min_size=1, max_size=3)),
    st.tuples(st.just("heal")),
    st.tuples(st.just("wait"), st.sampled_from([0.01, 1.0, 10.0, 100.0])),
    st.tuples(st.just("clock"), PEERS, st.sampled_from([0.0, -4e4, 4e4, -1.5e9, 1e9])),
    st.tuples(st.just("join")),
)


def apply_step(play, number, step, *details):
    """Apply one step of a schedule."""
    if step == "set":
        play.write(*details, number)
    elif step == "delete":
        play.write(*details, None)
    elif step == "kill":
        play.kill(*details)
    elif step == "restart":
        play.restart(*details)
    elif step == "cut":
        left = [play.nodes[each] for each in details[0]]
        play.network.partition(left, [node for node in play.nodes if node not in left])
    elif step == "heal":
        play.network.heal()
    elif step == "wait":
        play.network.advance(*details)
    elif step == "clock":
        play.skews[details[0]] = details[1]
    elif step == "join" and len(play.nodes) < 6:
        play.add()


class ConvergenceTests(SynchronousTestCase):
    """Peers that write, crash and restart."""

    @settings(max_examples=sized(15, 2_000), deadline=None, suppress_health_check=[*HealthCheck])
    @given(st.lists(STEPS, min_size=5, max_size=30), st.integers(0, 100_000))
    @example(
        [
            ("set", 0, "a"),
            ("wait", 1.0),
            ("cut", {0}),
            ("clock", 1, -4e4),
            ("set", 1, "a"),
            ("delete", 0, "b"),
            ("kill", 2),
        ],
        0,
    )
    def test_replicas_converge_under_random_faults(self, steps, seed):
        """No overwritten value ever wins, regardless of clock skew."""
        play = DictionaryCluster(4, seed)
        for number, step in enumerate(steps, 1):
            apply_step(play, number, *step)
        waited = play.converge()
        note(f"{play.states()} after {waited}")
        self.assertIsNotNone(waited)
        self.assertEqual(play.entries(0) & play.replaced, set())


class LongConvergenceTests(SynchronousTestCase):
    """Peers that write, crash and restart."""

    def test_partitions_converge_after_their_logs_have_expired(self):
        play = DictionaryCluster(6)
        play.network.partition(play.nodes[:3], play.nodes[3:])
        for number in range(500):
            play[number % 6][f"key {number}"] = number
        play.network.advance(100)
        self.assertEqual({len(each) for each in play.states()}, {249, 251})
        self.assertLessEqual(play.converge(), 60)
        self.assertEqual(len(play[0]), 500)
