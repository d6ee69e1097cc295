"""Tests for joining by invitation, on an in-memory reactor."""

from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.net.memory import Net
from tests.systems import write_secret
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.errors import DataDirError, JoinError
from twisted_p2p.net.service import PeerService
from twisted_p2p.store.key_permissions import permission_advice


class InvitedTests(SynchronousTestCase):
    """Ann has a network with a key, and invites Bob."""

    def setUp(self) -> None:
        self.net = Net()
        file = Path(self.mktemp())
        write_secret(file, b"0123456789abcdef" * 4)
        self.ann = self.start(5050, network="chat", network_key_file=file)
        self.ann.join([], genesis=True)

    def start(self, port: int, **settings: Any) -> PeerService:
        """Start a peer."""
        peer = self.net.service(port, **settings)
        peer.start()
        return peer

    def stop(self, peer: PeerService) -> None:
        """Stop a peer gracefully."""
        left = peer.leave()
        self.net.run(10)
        self.successResultOf(left)

    def join(self, peer: PeerService, invitation: Invitation) -> bool:
        """Join by an invitation, and return whether it succeeds."""
        peer.adopt(invitation)
        peer.join(invitation.addresses)
        self.net.run(5)
        return bool(peer.core.has_company)

    def test_invited_peer_joins_and_invites_further_peers_with_the_same_founder(self) -> None:
        first = self.ann.invitation(0, True)
        self.assertEqual((first.network, len(first.key), len(first.founder)), ("chat", 32, 16))
        bob, carl = self.start(5051), self.start(5052)
        self.assertTrue(self.join(bob, first))
        second = bob.invitation(0, False)
        self.assertEqual((second.network, second.key, second.founder), ("chat", first.key, first.founder))
        self.assertTrue(self.join(carl, second))
        self.assertEqual(self.ann.invitation(0, True).founder, first.founder)

    def test_stored_invitation_restores_network_and_founder_after_a_restart(self) -> None:
        folder = Path(self.mktemp()).absolute()
        bob = self.start(5051, data_dir=folder)
        invitation = self.ann.invitation(0, True)
        self.assertTrue(self.join(bob, invitation))
        self.assertNotIn(invitation.key.hex(), "".join(path.name for path in folder.iterdir()))
        with (folder / "invitation").open("rb") as file:
            self.assertEqual(permission_advice(file.fileno(), folder / "invitation"), "")
        self.stop(bob)
        again = self.start(5051, data_dir=folder)
        self.assertEqual((again.peer, again.core.network), (bob.peer, "chat"))
        self.assertEqual(again.invitation(0, False).founder, invitation.founder)
        self.net.run(30)
        self.assertTrue(again.core.has_company)
        again.reload()
        self.net.run(5)
        self.assertTrue(again.core.has_company)
        self.stop(again)

        (folder / "invitation").write_text("p2p:nonsense", encoding="utf-8")
        self.assertRaises(DataDirError, self.net.service, 5051, data_dir=folder)
        (folder / "invitation").unlink()
        self.net.service(5051, data_dir=folder)  # the lock is free

    def test_founder_key_is_generated_once_and_persisted(self) -> None:
        folder = Path(self.mktemp()).absolute()
        founders = set()
        for _ in range(2):
            peer = self.start(6000, data_dir=folder)
            peer.join([], genesis=True)
            founders.add(peer.invitation(0, True).founder)
            self.stop(peer)
        self.assertEqual({len(founder) for founder in founders}, {16})
        self.assertEqual(len(founders), 1)

    def test_peer_that_has_not_created_the_network_does_not_become_its_founder_by_inviting(self) -> None:
        self.assertEqual(self.start(5051).invitation(0, False).founder, b"")

    def test_peer_with_messages_or_a_key_file_refuses_another_network(self) -> None:
        invitation = self.ann.invitation(0, True)
        talks = self.start(5051)
        talks.join([], genesis=True)
        talks.broadcast([b'{"m":1,"t":0,"i":"0000000000000000"}'])
        error = self.assertRaises(JoinError, talks.adopt, invitation)
        self.assertIn("start a new peer with another --data-dir", str(error))
        self.assertEqual(talks.core.network, "p2p")
        self.assertRaises(JoinError, self.ann.adopt, Invitation([("127.0.0.1", 1)]))
        self.ann.adopt(invitation)

    def test_peer_with_a_key_file_refuses_an_unknown_key_before_it_starts(self) -> None:
        file = Path(self.mktemp())
        write_secret(file, b"fedcba9876543210" * 4)
        bob = self.net.service(5051, network="chat", network_key_file=file)
        self.assertRaises(JoinError, bob.adopt, self.ann.invitation(0, True))

    def test_invitation_accepted_before_the_start_is_joined(self) -> None:
        """`p2p run --join` accepts an invitation before the peer listens."""
        bob = self.net.service(5051)
        invitation = self.ann.invitation(0, True)
        bob.adopt(invitation)
        bob.start()
        self.assertFalse(bob.has_joined(invitation))
        bob.join(invitation.addresses)
        self.net.run(5)
        self.assertTrue(bob.core.has_company)
