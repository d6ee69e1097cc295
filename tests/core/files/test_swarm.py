"""Tests for piece selection, in small models where one step is the time that a holder needs to upload one piece."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.files.swarm import LIES, SLOW, Proposals, Swarm


def steps_until_all_have(peers: int, pieces: int, seed: int, news: int = 20) -> int:
    """Return the number of steps until all peers have a seeder's file, if each peer uploads one piece per step.

    Args:
        announce_interval: The number of steps between announcements of the pieces that each peer has.
    """
    rng = random.Random(seed)
    proposals = Proposals(pieces, rng)
    proposed: dict[str, int | None] = {}
    swarms = {f"{number}": Swarm(pieces, rng) for number in range(peers)}
    for swarm in swarms.values():
        swarm.has("origin", swarm.all)
    step = 0
    while not all(swarm.is_done for swarm in swarms.values()):
        step += 1
        if step % news == 0:
            for name, swarm in swarms.items():
                for other, holder in swarms.items():
                    if other != name:
                        swarm.has(other, holder.held)
        for giver in ["origin", *swarms]:
            takers = [name for name, swarm in swarms.items() if name != giver and not swarm.is_done]
            rng.shuffle(takers)
            for taker in takers:
                is_origin = giver == "origin"
                number = swarms[taker].choose(giver, step, proposed.get(taker) if is_origin else None)
                if number is not None:
                    swarms[taker].came(giver, number, is_good=True)
                    if is_origin:
                        proposed[taker] = proposals.next()
                    break
    return step


class PieceSelectorTests(SynchronousTestCase):
    """The holders of a file of ten pieces."""

    def setUp(self) -> None:
        self.swarm = Swarm(10, random.Random(1))

    def test_up_to_forty_downloaders_finish_in_little_more_than_one_upload_time(self) -> None:
        for peers in (1, 8, 40):
            for seed in range(3):
                steps = steps_until_all_have(peers, 400, seed)
                self.assertLessEqual(steps, 400 * 1.25, peers)

    def test_piece_is_requested_from_one_holder_unless_that_holder_is_slow(self) -> None:
        self.swarm.has("a", self.swarm.all)
        self.swarm.has("b", self.swarm.all)
        chosen = [self.swarm.choose("ab"[number % 2], 0) for number in range(10)]
        self.assertEqual(sorted(number for number in chosen if number is not None), [*range(10)])
        self.assertIsNone(self.swarm.choose("a", SLOW / 2))
        again = self.swarm.choose("a", SLOW)
        self.assertIn(again, [number for number, holder in zip(chosen, "ab" * 5, strict=True) if holder == "b"])

    def test_further_holders_are_asked_while_all_earlier_requests_are_slow(self) -> None:
        for peer in "abcd":
            self.swarm.has(peer, 1)
        chosen = [self.swarm.choose(peer, SLOW * number) for number, peer in enumerate("abcd")]
        self.assertEqual(chosen, [0, 0, 0, 0])
        self.assertIsNone(self.swarm.choose("a", SLOW * 9))

    def test_only_missing_pieces_that_the_holder_has_are_requested(self) -> None:
        self.swarm.has("a", 0b110)
        self.assertIsNone(self.swarm.choose("stranger", 0))
        taken = {self.swarm.choose("a", 0), self.swarm.choose("a", 0)}
        self.assertEqual(taken, {1, 2})
        self.assertIsNone(self.swarm.choose("a", 0))
        self.assertTrue(self.swarm.came("a", 1, is_good=True))
        self.assertFalse(self.swarm.came("a", 1, is_good=True))
        self.assertEqual(self.swarm.held, 0b10)

    def test_outstanding_pieces_of_a_removed_holder_go_to_another_holder(self) -> None:
        self.swarm.has("a", self.swarm.all)
        for _ in range(10):
            self.swarm.choose("a", 0)
        self.swarm.has("b", self.swarm.all)
        self.assertIsNone(self.swarm.choose("b", 0))
        self.swarm.gone("a")
        self.assertIsNotNone(self.swarm.choose("b", 0))
        self.assertIsNone(self.swarm.choose("a", 0))

    def test_bad_piece_is_requested_again_and_three_bad_pieces_reject_the_holder(self) -> None:
        self.swarm.has("a", 1)
        for lies in range(LIES):
            self.assertEqual(self.swarm.is_liar("a"), lies >= LIES)
            self.assertEqual(self.swarm.choose("a", 0), 0)
            self.assertFalse(self.swarm.came("a", 0, is_good=False))
        self.assertTrue(self.swarm.is_liar("a"))
        self.assertEqual(self.swarm.held, 0)
