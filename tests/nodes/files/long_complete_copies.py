"""Long simulations of receipts for files."""

from tests.nodes.files.test_complete_copies import WhoHasCase


class WhoHasTests(WhoHasCase):
    """Four nodes, of which the first shares a file."""

    def test_completion_notices_give_immediate_receipts_for_many_files(self) -> None:
        for number in range(100):
            descriptor = self.network.result(self.alice.share(b"%d" % number))
            for fetching in [other.fetch(descriptor) for other in self.others]:
                self.network.result(fetching)
            self.network.advance(0.1)
            self.assertEqual(str(self.successResultOf(self.alice.who_has(descriptor))), "3 of 3 have it")
