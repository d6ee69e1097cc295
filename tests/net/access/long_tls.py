"""The tests of `test_tls.py` that take too long for the unit suite."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.net.access.test_tls import FROZEN, TamperedCase, _flipped


class FrozenTimeTests(SynchronousTestCase):
    """An application's tests freeze time, as freezegun does."""

    def test_first_certificate_can_be_created_while_time_is_frozen(self) -> None:
        done = subprocess.run([sys.executable, "-c", FROZEN], capture_output=True, text=True, check=False)
        self.assertEqual(done.stderr, "")


class ThreadSafetyTests(SynchronousTestCase):
    def test_import_initialises_the_flags_for_which_two_first_connections_would_race(self) -> None:
        flags = "vars(ro.C3)['WARN_BAD_IRO'], vars(ro.C3)['TRACK_BAD_IRO']"
        program = f"import twisted_p2p.net.tls; from zope.interface import ro; print(*map(int, ({flags})))"
        self.assertEqual(subprocess.check_output([sys.executable, "-c", program], text=True).split(), ["0", "0"])


class TamperedTests(TamperedCase):
    """A man in the middle modifies the traffic."""

    def test_flipped_bit_closes_the_connection_and_the_message_arrives_on_the_next(self) -> None:
        for place in (0, 3, 5, 40, -1):
            self.setUp()
            made = self.tamper(lambda payload, at=place: _flipped(payload, at))
            self.assertEqual(self.delivered(), 0, place)
            if place != 3:  # byte 3 is in the record length, and the rest of a longer record is still awaited
                self.net.run()
                self.assertEqual(made.lost, [True, True], place)
                self.net.run(20)
                self.assertEqual(self.delivered(), 1, place)
