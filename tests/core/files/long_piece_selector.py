"""Piece selection in models with many downloaders."""

import random

from tests.core.files.test_piece_selector import PieceSelectorCase
from twisted_p2p.core.files.piece_selector import PieceProposer, PieceSelector
from twisted_p2p.core.files.pipeline import Pipeline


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
                        swarm.set_holder(other, holder.held, is_downloader=True)
        for uploader in ["origin", *swarms]:
            downloaders = [name for name, swarm in swarms.items() if name != uploader and not swarm.is_done]
            rng.shuffle(downloaders)
            for downloader in downloaders:
                is_origin = uploader == "origin"
                proposal = proposed.get(downloader) if is_origin else None
                if request := swarms[downloader].choose(uploader, Pipeline(), step, proposal):
                    swarms[downloader].on_piece(request, is_good=True)
                    if is_origin:
                        proposed[downloader] = proposals.next(request.number)
                    break
    return step


class PieceSelectorTests(PieceSelectorCase):
    """The holders of a file of ten pieces."""

    def test_up_to_forty_downloaders_finish_in_little_more_than_one_upload_time(self) -> None:
        for peers in (1, 8, 40):
            for seed in range(3):
                steps = steps_until_all_have(peers, 400, seed)
                self.assertLessEqual(steps, 400 * 1.25, peers)
