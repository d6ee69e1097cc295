"""Which former neighbours a leaving peer asks again. `tests.sim.leave_fuzz` plays whole departures."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.leaving.successors import SuccessorSearch

FORMER = "abcdef"


def asked_with(neighbours: list[str]) -> str:
    """Return the former neighbours that a peer asks if it seeks four neighbours, and has these."""
    overlay = SimpleNamespace(active=neighbours, target=4, request_successor=lambda record, on_answered: True)
    membership = SimpleNamespace(others=list, entries={peer: SimpleNamespace(record=peer) for peer in FORMER})
    copies = SimpleNamespace(membership=membership, stays=lambda peer: peer != "leaving")
    search = SuccessorSearch(SimpleNamespace(now=0.0), overlay, copies)
    for _ in range(2):
        search.ask(FORMER)
    return "".join(search.asked)


class FormerNeighbourTests(SynchronousTestCase):
    def test_requests_only_fill_the_places_that_are_free(self) -> None:
        self.assertEqual([asked_with([*"wxyz"[:count]]) for count in (0, 3, 4)], ["abcd", "a", ""])

    def test_neighbour_that_is_leaving_takes_no_place(self) -> None:
        self.assertEqual(asked_with(["x", "y", "leaving"]), "ab")
