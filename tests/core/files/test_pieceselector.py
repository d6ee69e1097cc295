"""Tests for piece selection, in small models where one step is the time that a holder needs to upload one piece."""

from __future__ import annotations

import random

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.files.pieceselector import MAX_BAD_PIECES, SLOW_PIECE_TIMEOUT, PieceProposer, PieceSelector


def steps_until_all_have(peers: int, pieces: int, seed: int, announce_interval: int = 20) -> int:
    """Return the number of steps until all peers have a seeder's file, if each peer uploads one piece per step.

    Args:
        announce_interval: The number of steps between announcements of the pieces that each peer has.
    """
    rng = random.Random(seed)
    proposals = PieceProposer(pieces, rng)
    proposed: dict[str, int | None] = {}
    swarms = {f"{number}": PieceSelector(pieces, rng) for number in range(peers)}
    for swarm in swarms.values():
        swarm.set_holder("origin", swarm.all)
    step = 0
    while not all(swarm.is_done for swarm in swarms.values()):
        step += 1
        if step % announce_interval == 0:
            for name, swarm in swarms.items():
                for other, holder in swarms.items():
                    if other != name:
                        swarm.set_holder(other, holder.held)
        for uploader in ["origin", *swarms]:
            downloaders = [name for name, swarm in swarms.items() if name != uploader and not swarm.is_done]
            rng.shuffle(downloaders)
            for downloader in downloaders:
                is_origin = uploader == "origin"
                number = swarms[downloader].choose(uploader, step, proposed.get(downloader) if is_origin else None)
                if number is not None:
                    swarms[downloader].on_piece(uploader, number, is_good=True)
                    if is_origin:
                        proposed[downloader] = proposals.next()
                    break
    return step


class PieceSelectorTests(SynchronousTestCase):
    """The holders of a file of ten pieces."""

    def setUp(self) -> None:
        self.swarm = PieceSelector(10, random.Random(1))

    def test_up_to_forty_downloaders_finish_in_little_more_than_one_upload_time(self) -> None:
        for peers in (1, 8, 40):
            for seed in range(3):
                steps = steps_until_all_have(peers, 400, seed)
                self.assertLessEqual(steps, 400 * 1.25, peers)

    def test_piece_is_requested_from_one_holder_unless_that_holder_is_slow(self) -> None:
        self.swarm.set_holder("a", self.swarm.all)
        self.swarm.set_holder("b", self.swarm.all)
        chosen = [self.swarm.choose("ab"[number % 2], 0) for number in range(10)]
        self.assertEqual(sorted(number for number in chosen if number is not None), [*range(10)])
        self.assertIsNone(self.swarm.choose("a", SLOW_PIECE_TIMEOUT / 2))
        again = self.swarm.choose("a", SLOW_PIECE_TIMEOUT)
        self.assertIn(again, [number for number, holder in zip(chosen, "ab" * 5, strict=True) if holder == "b"])

    def test_further_holders_are_asked_while_all_earlier_requests_are_slow(self) -> None:
        for peer in "abcd":
            self.swarm.set_holder(peer, 1)
        chosen = [self.swarm.choose(peer, SLOW_PIECE_TIMEOUT * number) for number, peer in enumerate("abcd")]
        self.assertEqual(chosen, [0, 0, 0, 0])
        self.assertIsNone(self.swarm.choose("a", SLOW_PIECE_TIMEOUT * 9))

    def test_only_missing_pieces_that_the_holder_has_are_requested(self) -> None:
        self.swarm.set_holder("a", 0b110)
        self.assertIsNone(self.swarm.choose("stranger", 0))
        taken = {self.swarm.choose("a", 0), self.swarm.choose("a", 0)}
        self.assertEqual(taken, {1, 2})
        self.assertIsNone(self.swarm.choose("a", 0))
        self.assertTrue(self.swarm.on_piece("a", 1, is_good=True))
        self.assertFalse(self.swarm.on_piece("a", 1, is_good=True))
        self.assertEqual(self.swarm.held, 0b10)

    def test_outstanding_pieces_of_a_removed_holder_go_to_another_holder(self) -> None:
        self.swarm.set_holder("a", self.swarm.all)
        for _ in range(10):
            self.swarm.choose("a", 0)
        self.swarm.set_holder("b", self.swarm.all)
        self.assertIsNone(self.swarm.choose("b", 0))
        self.swarm.remove_holder("a")
        self.assertIsNotNone(self.swarm.choose("b", 0))
        self.assertIsNone(self.swarm.choose("a", 0))

    def test_bad_piece_is_requested_again_and_three_bad_pieces_reject_the_holder(self) -> None:
        self.swarm.set_holder("a", 1)
        for bad_pieces in range(MAX_BAD_PIECES):
            self.assertEqual(self.swarm.is_rejected("a"), bad_pieces >= MAX_BAD_PIECES)
            self.assertEqual(self.swarm.choose("a", 0), 0)
            self.assertFalse(self.swarm.on_piece("a", 0, is_good=False))
        self.assertTrue(self.swarm.is_rejected("a"))
        self.assertEqual(self.swarm.held, 0)
