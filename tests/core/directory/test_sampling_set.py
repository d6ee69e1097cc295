"""Tests for the set with random sampling."""

import random
from collections import Counter

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.directory.sampling_set import DrawSet

names = st.sampled_from("abcdefg")


class DrawSetTests(SynchronousTestCase):
    """`DrawSet` behaves as a set, and samples uniformly."""

    @given(st.lists(st.tuples(st.booleans(), names)), st.randoms(use_true_random=False))
    @example([(True, "a"), (True, "b"), (True, "c"), (False, "a"), (True, "b"), (False, "c")], random.Random(1))
    def test_matches_a_builtin_set_after_any_operations(
        self, steps: list[tuple[bool, str]], rng: random.Random
    ) -> None:
        drawn, model = DrawSet(), set[str]()
        for is_added, name in steps:
            (drawn.add if is_added else drawn.discard)(name)
            (model.add if is_added else model.discard)(name)
            self.assertEqual(len(drawn), len(model))
            self.assertEqual([name in drawn for name in "abcdefg"], [name in model for name in "abcdefg"])
        self.assertEqual(sorted(drawn.draw(rng)), sorted(model))

    def test_all_permutations_are_about_equally_likely(self) -> None:
        drawn, rng = DrawSet(), random.Random(0)
        for name in "abc":
            drawn.add(name)
        orders = Counter("".join(drawn.draw(rng)) for _ in range(6000))
        self.assertEqual(len(orders), 6)
        self.assertTrue(all(850 < number < 1150 for number in orders.values()), orders)

    def test_first_element_costs_one_random_number(self) -> None:
        drawn, rng = DrawSet(), random.Random(0)
        for number in range(1000):
            drawn.add(str(number))
        reference = random.Random(0)
        next(drawn.draw(rng))
        reference.randrange(1000)
        self.assertEqual(rng.random(), reference.random())
