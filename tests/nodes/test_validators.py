"""Tests for `Node.validate`, `Node.ban` and `Node.sign`."""

from typing import Any

from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AskError, Gap, InvalidMessage, Message, Node, NotJSON, P2PError, verify
from twisted_p2p.cli.formatting import TerminalColours, status_lines
from twisted_p2p.net.logs.log_limits import MAX_LINES
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.metrics import render_metrics
from twisted_p2p.web.monitor.overview import NodeOverview


def is_positive(message: Message) -> bool:
    return bool(message.value > 0)


class PairCase(SynchronousTestCase):
    """Alice records what she receives from Bob."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.alice, self.bob = self.network.node(), self.network.node()
        self.received: list[Any] = []
        self.gaps: list[Gap] = []
        self.listen(self.alice)
        self.network.settle()

    def listen(self, node: Node) -> None:
        node.on_message(lambda message: self.received.append(message.value))
        node.on_gap(self.gaps.append)

    def send(self, value: Any, topic: str = "tx") -> None:
        """Broadcast from Bob, and let the message arrive."""
        self.bob.broadcast(value, topic)
        self.network.advance(1)


class OwnBroadcastTests(PairCase):
    """The sender has the validator."""

    def test_invalid_broadcast_raises_and_sends_nothing(self) -> None:
        self.bob.validate(is_positive, "tx")
        self.assertIn("is_positive", str(self.assertRaises(InvalidMessage, self.bob.broadcast, -1, "tx")))
        self.assertRaises(InvalidMessage, self.bob.broadcast_all, [1, -1], "tx")
        self.send(2)
        self.assertEqual(self.received, [2])

    def test_validator_that_is_added_or_removed_applies_to_a_topic_that_was_checked_before(self) -> None:
        self.bob.validate(is_positive, "other")
        self.send(-1)
        self.bob.validate(is_positive, "tx")
        self.assertRaises(InvalidMessage, self.bob.broadcast, -2, "tx")
        self.bob.validate(lambda message: True, "third")
        self.bob.remove_callback(is_positive)
        self.send(-3)
        self.assertEqual(self.received, [-1, -3])

    def test_exception_becomes_the_cause_of_the_error(self) -> None:
        self.bob.validate(is_positive)
        self.assertIsInstance(self.assertRaises(InvalidMessage, self.bob.broadcast, "text").__cause__, TypeError)

    def test_sender_checks_the_same_message_as_receivers(self) -> None:
        seen = list[tuple[Any, ...]]()

        def record(message: Message) -> bool:
            seen.append((message.value, message.topic, message.origin, message.time, message.id))
            return True

        self.alice.validate(record)
        self.bob.validate(record)
        self.send((1, 2))
        self.assertEqual((seen[0][0], seen[1:]), ([1, 2], [seen[0]]))

    def test_value_that_receivers_cannot_decode_is_refused(self) -> None:
        self.bob.validate(lambda message: True)
        self.assertRaises(NotJSON, self.bob.broadcast, -(10**4299))

    def test_validator_that_changes_the_value_does_not_get_an_honest_sender_banned(self) -> None:
        for node in (self.alice, self.bob):
            node.validate(lambda message: message.value.pop("signature"))
            node.validate(lambda message: "signature" in message.value)
        self.send({"signature": "x"})
        self.assertEqual((self.received, self.alice.bans), ([{"signature": "x"}], []))

    def test_validator_that_returns_an_awaitable_rejects(self) -> None:
        self.bob.validate(lambda message: succeed(False))
        self.assertIn("synchronous", str(self.assertRaises(InvalidMessage, self.bob.broadcast, 1)))


class ReceivedMessageTests(PairCase):
    """Only the receiver has the validator."""

    def test_only_the_given_topics_are_checked(self) -> None:
        self.alice.validate(is_positive, ["tx", "block"])
        self.send(-1, "chat")
        self.send(-2, "block")
        self.network.settle()
        self.assertEqual((self.received, [ban.subject for ban in self.alice.bans]), ([-1], [self.bob.peer]))

    def test_validator_for_all_topics_cannot_reject_dictionary_updates(self) -> None:
        for node in (self.alice, self.bob):
            node.validate(lambda message: False)
        ours, theirs = self.alice.dictionary("scores"), self.bob.dictionary("scores")
        theirs["bob"] = 1
        self.network.advance(1)
        self.assertEqual((dict(ours), self.alice.bans), ({"bob": 1}, []))

    def test_validator_for_all_topics_checks_topics_that_begin_with_p2p(self) -> None:
        self.alice.validate(is_positive)
        self.send(-1, "p2p")
        self.assertEqual((self.received, len(self.alice.bans)), ([], 1))

    def send_raw(self, value: bytes, topic: str) -> None:
        """Broadcast JSON text that the encoder would refuse."""
        self.bob.broadcast_prepared([self.bob.prepare(0, topic)._replace(value=value)])
        self.network.advance(1)

    def test_undecodable_value_is_invalid_only_on_a_validated_topic(self) -> None:
        self.alice.validate(lambda message: True, "tx")
        self.send_raw(b"1e999", "chat")
        self.assertEqual(self.alice.bans, [])
        self.send_raw(b"1e999", "tx")
        self.assertEqual(len(self.alice.bans), 1)

    def test_value_nested_too_deeply_for_the_validator_is_rejected(self) -> None:
        """Validators run on a deeper stack than callbacks, so a callback could receive what they cannot decode."""
        self.alice.validate(lambda message: False, "tx")
        self.send_raw(b"[" * 1_200 + b"]" * 1_200, "tx")
        self.assertEqual((self.received, len(self.alice.bans)), ([], 1))

    def test_reserved_topic_and_coroutine_function_are_refused(self) -> None:
        async def later(message: Message) -> bool:
            return True

        self.assertRaises(ValueError, self.alice.validate, is_positive, ["tx", "p2p.dictionary.scores"])
        self.assertRaises(TypeError, self.alice.validate, later)
        self.assertIsNone(self.alice.shell.core.validation.check)

    def test_exceptions_reject_and_are_logged_with_a_rate_limit(self) -> None:
        self.alice.validate(is_positive)
        for _ in range(MAX_LINES + 3):
            self.send("text")
            self.assertTrue(self.alice.lift(self.bob.peer))
            self.network.settle()
        self.assertEqual((self.received, len(self.flushLoggedErrors(TypeError))), ([], MAX_LINES))
        self.assertEqual(self.alice.shell.core.validation.rejected, MAX_LINES + 3)  # not again in each backlog

    def test_removed_validator_leaves_no_check_in_the_core(self) -> None:
        self.alice.validate(is_positive)
        self.assertTrue(self.alice.remove_callback(is_positive))
        self.assertIsNone(self.alice.shell.core.validation.check)

    def test_validator_added_before_a_restart_completes_checks_the_catch_up(self) -> None:
        self.network.kill(self.alice)
        self.send(1)
        self.send(-1)
        alice = self.network.restart(self.alice, start=False)
        alice.validate(is_positive)
        self.listen(alice)
        alice.startService()
        self.network.result(alice.when_caught_up())
        self.assertEqual((self.received, len(alice.bans)), ([1], 1))

    def test_rejection_shows_in_the_status_and_the_metrics(self) -> None:
        overview = NodeOverview(self.alice, self.network.world.seconds)
        self.alice.validate(is_positive)
        self.send(-1)
        lines = status_lines(overview.status(), TerminalColours(False))
        self.assertIn("rejected    1 invalid bundle; 1 sender banned (see p2p bans)", lines)
        metrics = render_metrics(overview.findings).decode().splitlines()
        self.assertLessEqual({"p2p_rejected_total 1.0", "p2p_banned_senders 1.0"}, {*metrics})


class BanWarningTests(PairCase):
    """The status explains a ban at both ends."""

    def warnings(self, node: Node) -> dict[str, str]:
        """Return the text of each warning of a node, once the delays have passed."""
        overview = NodeOverview(node, self.network.world.seconds)
        overview.findings.check()
        self.network.advance(15)
        overview.findings.check()
        return {warning["code"]: warning["text"] for warning in overview.findings.warnings()}

    def test_sender_of_an_invalid_message_is_warned_until_the_ban_is_lifted(self) -> None:
        self.alice.validate(is_positive)
        self.send(-1)
        self.assertRegex(self.warnings(self.bob)["banned"], "ignores its broadcasts until .* UTC.*'invalid-message'")
        self.alice.lift(self.bob.peer)
        self.assertEqual(self.warnings(self.bob), {})

    def test_explicit_ban_is_not_mistaken_for_a_network_failure(self) -> None:
        self.alice.ban(self.bob.peer, reason="double spend")
        found = self.warnings(self.bob)
        self.assertEqual([*found], ["banned"])
        self.assertRegex(found["banned"], "refuses its connections until .*'double spend'")
        self.assertEqual(self.warnings(self.alice), {"alone": "This peer has banned all other known peers."})
        self.alice.lift(self.bob.peer)
        self.network.settle()
        self.assertEqual(self.warnings(self.bob), {})


class BanTests(PairCase):
    """`Node.ban`."""

    def test_messages_sent_during_the_ban_become_a_gap(self) -> None:
        self.alice.ban(self.bob.peer, seconds=30, reason="double spend")
        self.send(1)
        self.send(2)
        self.assertEqual(([ban.reason for ban in self.alice.bans], self.alice.connections), (["double spend"], []))
        self.network.advance(30)
        self.send(3)
        self.network.settle()
        self.assertEqual((self.received, [(gap.first, gap.last) for gap in self.gaps]), ([3], [(1, 2)]))

    def test_poll_of_a_banned_peer_reaches_other_peers_but_not_our_handler(self) -> None:
        carol = self.network.node()
        self.network.settle()
        for node in (self.alice, carol):
            node.on_direct(lambda request: "yes")
        self.alice.ban(self.bob.peer)
        self.network.advance(1)
        self.assertEqual(self.network.result(self.bob.ask_all("?")), {carol.peer: "yes"})

    def test_banned_peer_cannot_send_requests_on_a_link_that_we_opened(self) -> None:
        for node in (self.alice, self.bob):
            node.on_direct(lambda request: "yes")
        self.alice.ban(self.bob.peer)
        self.network.advance(1)
        self.assertEqual(self.network.result(self.alice.ask(self.bob.peer, "?")), "yes")
        self.assertRaises(AskError, self.network.result, self.bob.ask(self.alice.peer, "?"))

    def test_dictionary_write_of_a_banned_peer_arrives_through_another_peer(self) -> None:
        carol = self.network.node()
        self.network.settle()
        ours, theirs, _ = (node.dictionary("scores") for node in (self.alice, self.bob, carol))
        self.alice.ban(self.bob.peer, seconds=3600)
        self.network.advance(1)
        theirs["bob"] = 1
        self.send("broadcast")
        self.network.advance(120)
        self.assertEqual((ours.get("bob"), self.received), (1, []))

    def test_duration_beyond_the_range_of_floats_raises_value_error(self) -> None:
        self.assertRaises(ValueError, self.alice.ban, self.bob.peer, 10**400)

    def test_lift_with_a_wrong_type_names_the_argument_and_lifts_nothing(self) -> None:
        self.alice.ban(self.bob.peer)
        self.network.advance(1)
        bans = self.alice.bans
        for subject in (None, 5, self.bob.peer.encode(), [self.bob.peer], bans[0]):
            self.assertIn("subject must be", str(self.assertRaises(TypeError, self.alice.lift, subject)))
        self.assertEqual(self.alice.bans, bans)

    def test_invalid_arguments_ban_nothing(self) -> None:
        bob = self.bob.peer
        wrong: list[Any] = [("bob",), (self.alice.peer,), (bob, 0), (bob, float("inf")), (bob, 1, ""), (bob, 1, "a\nb")]
        for arguments in wrong:
            self.assertRaises(ValueError, self.alice.ban, *arguments)
        self.network.advance(1)
        self.assertEqual(self.alice.bans, [])


class SignTests(SynchronousTestCase):
    """`Node.sign` in a `MemoryNetwork`."""

    def test_real_keys_give_verifiable_signatures(self) -> None:
        network = MemoryNetwork(real_keys=True)
        alice, bob = network.node(), network.node()
        network.settle()
        self.assertEqual([verify(node.peer, b"x", alice.sign(b"x")) for node in (alice, bob)], [True, False])

    def test_simulated_key_raises_an_error_that_names_the_option(self) -> None:
        self.assertIn("real_keys=True", str(self.assertRaises(P2PError, MemoryNetwork().node().sign, b"x")))
