"""Tests which evidence makes a peer treat a group's name as private."""

from tests.nodes.groups.test_namesakes import NamesakeCase


class RefusalTests(NamesakeCase):
    def test_refusal_by_a_private_namesake_does_not_lock_a_member_out_of_its_public_group(self):
        self.leave(*(self.join(node) for node in (self.bob, self.cat)))
        founder = self.join(self.ann, private=True)
        del self.disk_of(self.bob).log.saved.values["member"]  # as after a long absence
        group = self.open(self.bob)
        self.assertIn("admits only invited peers", self.join_error(group))
        self.assertFalse(group.info.private)
        self.leave(founder)
        self.join(self.cat)
        self.network.result(group.join_network())
        self.assertEqual(group.info.members, 2)
