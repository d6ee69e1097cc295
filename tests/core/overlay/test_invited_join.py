"""A newcomer does not wait for those addresses of an invitation that cannot work from its network."""

from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Stage
from twisted_p2p.core.invitation import Invitation


class InvitedJoinTests(SynchronousTestCase):
    def test_only_an_invitation_with_private_and_public_addresses_is_dialled_at_once(self) -> None:
        for hosts, is_invited, dials in (
            (("203.0.113.7", "192.168.7.2"), True, 2),
            (("home.example", "192.168.7.2"), True, 2),
            (("203.0.113.7", "192.168.7.2"), False, 1),
            (("203.0.113.7", "203.0.113.8"), True, 1),
            (("192.168.7.3", "192.168.7.2"), True, 1),
        ):
            stage, addresses = Stage(joined=False), [(host, 5050) for host in hosts]
            if is_invited:
                stage.core.screening.add_invitation(Invitation(addresses))
            stage.perform(stage.core.join(addresses, stage.now))
            self.assertEqual(len(stage.dials), dials, (hosts, is_invited))
