"""Which uids are those of people, and which one a user namespace cannot tell from other users."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.system.socket_owner import is_login_user, is_mistakable


class UidTests(SynchronousTestCase):
    def test_root_and_services_are_no_login_users(self) -> None:
        uids, missing = (0, 999, 1000, 61183, 61184, 65519, 65534, 100_000), Path(self.mktemp())
        self.assertEqual([uid for uid in uids if is_login_user(uid, missing)], [1000, 61183, 100_000])

    def test_lowest_login_uid_is_that_of_the_system(self) -> None:
        definitions = Path(self.mktemp())
        definitions.write_bytes(b"#UID_MIN 9\nSYS_UID_MIN 100\nUID_MIN\t\t  500\n")
        self.assertEqual([is_login_user(uid, definitions) for uid in (499, 500)], [False, True])

    def test_overflow_uid_is_mistakable_only_in_a_namespace_with_unmapped_users(self) -> None:
        proc = Path(self.mktemp())
        self.assertEqual([is_mistakable(uid, proc) for uid in (1000, 65534)], [False, True])
        for folder in "self", "sys/kernel":
            (proc / folder).mkdir(parents=True)
        (proc / "sys/kernel/overflowuid").write_bytes(b"1000\n")
        (proc / "self/uid_map").write_bytes(b"1000 0 1\n")
        self.assertEqual([is_mistakable(uid, proc) for uid in (1000, 65534)], [True, False])
        (proc / "self/uid_map").write_bytes(b"0 0 4294967295\n")
        self.assertFalse(is_mistakable(1000, proc))
