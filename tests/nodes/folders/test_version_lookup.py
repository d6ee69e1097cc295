"""Tests for resolving a folder's name, and for answering look-ups, with scripted peers."""

from types import SimpleNamespace

import msgspec
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.nodes.coroutines import started
from twisted_p2p.core.actions import PollState
from twisted_p2p.core.folders.signed_versions import FolderVersion, folder_tag
from twisted_p2p.errors import AskError, NoAnswer
from twisted_p2p.nodes.folders import version_lookup
from twisted_p2p.nodes.folders.references import FolderReference, parse_folder_reference
from twisted_p2p.nodes.folders.version_lookup import MAX_TAG_REQUESTS, MAX_VERSIONS_PER_REPLY, FolderNames
from twisted_p2p.nodes.pending_queries import PollResult
from twisted_p2p.nodes.pull.jobs import NotHeld
from twisted_p2p.sim.fake_signatures import CheapSigner, CheapVerifier

OWN, ANN, BOB = "8" * 64, "a" * 64, "b" * 64
FILE = "f" * 64


def version(number, publisher=ANN, name="project"):
    return FolderVersion.sign("test", CheapSigner(publisher), name, FILE, number)


def forged(number, publisher=ANN):
    return msgspec.structs.replace(version(1, publisher), version=number)


class NamesCase(SynchronousTestCase):
    """The test case is the puller. `replies` has what each live peer replies. No publisher holds a look-up."""

    def setUp(self):
        self.clock, self.replies, self.state, self.asked, self.promoted = Clock(), {}, PollState.FINISHED, [], []
        self.clock.advance(100)
        self.current, self.sources = {}, SimpleNamespace(promote=lambda feature, peer: self.promoted.append(peer))
        self.patch(version_lookup, "verifier_of", lambda core: CheapVerifier())
        shell = SimpleNamespace(peer=OWN, clock=self.clock, core=SimpleNamespace(network="test"))
        self.names = FolderNames(shell, self, self, lambda _: SimpleNamespace(wait=lambda *_: succeed(None)))

    def versions_with(self, file):
        return [*self.current.values()] if file == FILE else []

    def members(self):
        return [*self.replies]

    def is_live(self, peer):
        return peer in self.replies

    def source(self, job, peer):
        def ask(request, kind):
            self.asked.append((peer, self.clock.seconds() - 100))
            return succeed(self.replies[peer]) if self.replies[peer] else fail(NotHeld("unknown"))

        return SimpleNamespace(ask=ask)

    def poll(self, job, request, kind):
        self.asked.append(("all", self.clock.seconds() - 100))
        return succeed(PollResult({peer: reply for peer, reply in self.replies.items() if reply}, self.state))

    def hold(self, *versions, tags=()):
        for each in versions:
            self.current[len(self.current)] = SimpleNamespace(version=each, tags=tags)

    def resolve(self, publisher="", known=None, newer_than=None, timeout=None):
        wanted = FolderReference(name="project", publisher=publisher)
        return started(self, self.names.resolve(wanted, known, newer_than, timeout))


class ResolveTests(NamesCase):
    def test_lowest_version_is_found_and_its_sender_is_tried_first_for_the_files(self):
        self.replies = {BOB: [version(1), version(9, name="other"), forged(5)]}
        self.assertEqual((self.successResultOf(self.resolve()), self.promoted), (version(1), [BOB]))

    def test_live_publisher_is_asked_every_second_until_it_has_a_newer_version(self):
        self.replies = {ANN: [version(3)], BOB: []}
        waiting = self.resolve(newer_than=3, timeout=1)
        self.clock.pump([1] * 3)
        self.replies[ANN] = [version(4)]
        self.clock.advance(1)
        self.assertEqual((self.successResultOf(waiting), self.names.doubt(version(4))), (version(4), ""))
        self.assertEqual(self.asked, [("all", 0), (ANN, 1), (ANN, 2), (ANN, 3), (ANN, 4)])

    def test_polls_back_off_while_the_publisher_is_away(self):
        self.replies = {BOB: []}
        self.resolve(ANN, newer_than=0)
        self.clock.pump([0.5] * 44)
        self.assertEqual(self.asked, [("all", time) for time in (0, 1, 3, 7, 14.5, 22)])

    def test_ambiguous_prefix_and_a_publisher_without_the_name_lead_to_a_poll(self):
        twin = ANN[:8] + "0" * 56
        for replies, asked in ({ANN: [version(2)], twin: []}, ["all"]), ({ANN: [], BOB: [version(2)]}, [ANN, "all"]):
            self.replies, self.asked = replies, []
            self.assertEqual(self.successResultOf(self.resolve(ANN[:8])), version(2))
            self.assertEqual([peer for peer, _ in self.asked], asked)

    def test_local_copy_is_current_only_once_all_peers_have_replied(self):
        self.hold(version(2))
        for replies, cause in ({}, "no other peer is connected"), ({BOB: []}, "not all peers replied"):
            self.replies, self.state = replies, PollState.UNFINISHED
            waiting = self.resolve(timeout=3)
            self.clock.pump([1, 1])
            self.assertNoResult(waiting)
            self.clock.advance(1)
            self.assertIn(cause, str(self.failureResultOf(waiting, NoAnswer).value))
        self.state = PollState.FINISHED
        self.assertEqual(self.successResultOf(self.resolve()), version(2))
        self.assertIn("is offline", self.names.doubt(version(2)))

    def test_own_folder_needs_a_poll_only_for_a_bare_name_with_other_peers(self):
        self.hold(own := version(2, OWN))
        for self.replies, publisher, count in ({}, "", 0), ({BOB: []}, OWN, 0), ({BOB: []}, "", 1):
            self.assertEqual((self.successResultOf(self.resolve(publisher)), len(self.asked)), (own, count))
        self.assertEqual(self.names.doubt(own), "")

    def test_version_of_the_target_prevents_a_rollback_only_if_it_is_authentic_and_has_this_name(self):
        self.replies = {ANN: [version(2)]}
        for known, number in (forged(5), 2), (version(5, name="other"), 2), (version(5), 5):
            self.assertEqual(self.successResultOf(self.resolve(known=known)).version, number)
        self.assertIn("has an older version", self.names.doubt(version(5)))

    def test_lookup_of_another_name_or_publisher_keeps_the_confirmation(self):
        self.replies = {ANN: [version(2), version(2, name="other")], BOB: [version(7, BOB)]}
        other = Deferred.fromCoroutine(self.names.resolve(FolderReference(name="other"), None, None, None))
        found = [*map(self.successResultOf, (other, self.resolve(ANN), self.resolve(BOB)))]
        self.assertEqual([*map(self.names.doubt, found)], [""] * 3)

    def test_look_up_without_a_timeout_waits_for_the_first_peer(self):
        waiting = self.resolve(timeout=None)
        self.clock.pump([1] * 100)
        self.replies = {ANN: [version(1)]}
        self.clock.advance(1)
        self.assertEqual(self.successResultOf(waiting), version(1))


class AnswerTests(NamesCase):
    def answer(self, request):
        return self.names.answer(SimpleNamespace(message=request))

    def test_reply_has_the_newest_version_of_a_few_publishers_with_our_own_first(self):
        self.hold(*(version(1, f"{number}" * 64) for number in range(5)), version(9, OWN), version(2, OWN))
        reply = self.answer({"name": "project"})
        self.assertEqual((len(reply), reply[0]), (MAX_VERSIONS_PER_REPLY, msgspec.to_builtins(version(9, OWN))))
        self.assertEqual(
            [each["publisher"] for each in self.answer({"name": "project", "publisher": "33"})], ["3" * 64]
        )

    def test_malformed_request_is_denied(self):
        self.hold(version(1), version(1, name="7"))
        for request in "project", {"name": 7}, {"name": "project", "publisher": 7}, {"manifest": [FILE]}:
            self.assertRaises(AskError, self.answer, request)

    def test_only_a_higher_version_with_our_signature_is_evidence_of_a_restore(self):
        self.hold(version(5, OWN))
        ignored = version(5, OWN), version(4, OWN), forged(6, OWN), version(6), version(6, OWN, "other"), None
        for shown in *ignored, version(6, OWN):
            found = self.names.shown_version(SimpleNamespace(message={"held": msgspec.to_builtins(shown)}))
            self.assertEqual(found, None if shown in ignored else shown)

    def test_tags_of_a_manifest_come_from_local_copies_or_the_first_of_a_few_live_holders(self):
        def identify(*holders):
            self.asked.clear()
            tags = self.successResultOf(Deferred.fromCoroutine(self.names.identify(FILE, holders)))
            return tags, [peer for peer, _ in self.asked]

        self.replies = {OWN: [], "a": [], "b": [], "c": ["tag"], "d": ["other"]}
        self.assertEqual(identify(OWN, "a", "a", "c", "d"), (["tag"], ["a", "c"]))
        self.assertEqual(identify(*["gone", "a", "b"][:MAX_TAG_REQUESTS], "c"), ([], ["a", "b"]))
        self.hold(version(1), None, tags=("given",))
        self.assertEqual(identify("c"), ([folder_tag(version(1).full_name), "given"], []))


class ReferenceTests(SynchronousTestCase):
    def test_each_form_names_a_folder_or_is_left_to_the_file_manager(self):
        for value, expected in (
            ("a@b/", FolderReference(name="a@b")),
            ("a@b@0123abcd/", FolderReference(name="a@b", publisher="0123abcd")),
            ({"folder": f"folder:{FILE}"}, FolderReference(FILE)),
            (msgspec.to_builtins(version(1)), FolderReference(FILE, "project", ANN, version(1))),
            ({"folder": f"folder:{FILE}", "file": FILE}, None),
            (FILE, None),
            (7, None),
        ):
            self.assertEqual(parse_folder_reference(value), expected)

    def test_invalid_reference_is_rejected(self):
        for value in "folder:12", {"folder": 7}, "a/b/", "/", {"folder": f"folder:{FILE}", "signature": ""}:
            self.assertRaises(ValueError, parse_folder_reference, value)
