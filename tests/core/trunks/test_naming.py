"""The limits on the names and tags of groups."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.trunks.naming import MAX_GROUPS, read_group_name, tags_in, with_groups


class NamingTests(SynchronousTestCase):
    def test_error_names_the_fault_of_a_name(self):
        for name, kind, text in (
            (1, TypeError, "be a string"),
            (":db", ValueError, "a-z"),
            ("nul", ValueError, "Windows"),
        ):
            self.assertIn(text, str(self.assertRaises(kind, read_group_name, name)))

    def test_record_advertises_a_limited_number_of_groups(self):
        self.assertEqual(len(tags_in(with_groups("", map(str, range(2 * MAX_GROUPS))))), MAX_GROUPS)
