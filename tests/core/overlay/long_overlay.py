"""Tries every delivery order of crossing neighbour requests."""

from tests.core.overlay.test_active_view import CrossingRequestCase
from tests.core.pair import every_order


class CrossingRequestTests(CrossingRequestCase):
    """Two peers that send each other requests at once end up as neighbours on the same single link."""

    def test_every_delivery_order_ends_with_one_shared_link(self) -> None:
        for one, two, met in ((0x10, 0x20, False), (0x20, 0x10, False), (0x10, 0x20, True)):
            played = every_order(lambda one=one, two=two, met=met: self.crossing(one, two, met), self.check)
            self.assertGreater(played, 300)
