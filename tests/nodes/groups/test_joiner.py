"""Tests for the rules of `GroupJoiner` on a `MemoryNetwork`: whom it contacts, and when it may create a group."""

import itertools
from unittest.mock import patch

from twisted.internet.defer import CancelledError

from tests.logs import logged, texts
from tests.nodes.groups.test_namesakes import NamesakeCase
from twisted_p2p.core import queries
from twisted_p2p.core.joining import view as join_view
from twisted_p2p.core.peer import PeerCore
from twisted_p2p.core.trunks.naming import peer_at, with_groups
from twisted_p2p.core.trunks.pool import GroupPort
from twisted_p2p.errors import DataDirError, JoinError, LogError, NotRunning
from twisted_p2p.nodes.groups.joining import (
    CLAIM_DELAY,
    FIRST_BACKOFF,
    OUTRANKED_CLAIM_DELAY,
    REPORT_DELAY,
    SEEDS_AT_ONCE,
)
from twisted_p2p.nodes.groups.namesakes import PrivateMarker
from twisted_p2p.nodes.joining.bootstrap import store_role
from twisted_p2p.store.log.memory_log import MemoryLog

UNREACHABLE = "cannot be reached, either directly or through a relay"


class JoinerCase(NamesakeCase):
    def setUp(self):
        super().setUp()
        self.ann, self.bob, self.cat = sorted([self.ann, self.bob, self.cat], key=lambda node: node.id)

    def advertise(self, node, about="", name="video"):
        """Publish the group's tag without being in the group, as a peer does whose other group has the same tag."""
        node.group("other")
        node.shell.describe(with_groups(about, [name]))
        self.network.advance(0.1)

    def sees_tag_of(self, node):
        """Return whether Cat has a record of `node` that advertises the group."""
        return with_groups("", ["video"]) in self.cat.shell.core.membership.entries[node.id].record.more

    def seeds(self, node):
        """Return the peers through which the node's group is joining."""
        return {peer_at(host) for host, _ in self.disk_of(node)._joins}

    def watch_dials(self, node):
        """Return a list to which the time and the target of each channel that `node` opens are appended."""
        dials, connect, world = [], GroupPort.connect, self.network.world

        def record(port, peer, *callbacks):
            if port.pool._own == node.id:
                dials.append((world.now, peer))
            connect(port, peer, *callbacks)

        self.patch(GroupPort, "connect", record)
        return dials

    def error_of(self, call):
        return str(self.failureResultOf(call, JoinError).value)


class SeedTests(JoinerCase):
    def test_further_advertisers_are_tried_only_when_all_seeds_have_failed(self):
        others = [self.ann, self.cat, *(self.network.node() for _ in range(SEEDS_AT_ONCE - 1))]
        self.network.settle()
        for node in others:
            self.advertise(node)
        self.network.partition([self.bob], others)
        self.open(self.bob).join_network().addErrback(lambda _: None)
        self.network.advance(0.001)
        self.assertEqual(len(self.seeds(self.bob)), SEEDS_AT_ONCE)
        self.network.advance(2)
        self.assertEqual(len(self.seeds(self.bob)), SEEDS_AT_ONCE)
        self.network.world.run_until(lambda: len(self.seeds(self.bob)) > SEEDS_AT_ONCE, 15)
        self.assertEqual(self.seeds(self.bob), {node.id for node in others})

    def test_only_the_creator_is_the_founder_and_the_seeds_are_withdrawn_after_the_join(self):
        core = self.join(self.ann).shell.core
        self.assertEqual((queries.is_founder(core), join_view.has_shared_baseline(core)), (True, True))
        group = self.open(self.bob)
        store_role(group.shell, True)  # as after an interrupted creation
        self.network.advance(0.1)
        self.network.result(group.join_network())
        self.assertEqual((queries.is_founder(group.shell.core), self.seeds(self.bob)), (False, set()))

    def test_timeout_gives_the_state_of_each_seed_and_withdraws_them_with_the_last_call(self):
        self.join(self.ann)
        self.cut(self.ann, self.bob)
        group = self.open(self.bob)
        calls = [group.join_network(timeout=timeout) for timeout in (1, 15, None)]
        self.network.advance(16)
        self.assertEqual(
            [*map(self.error_of, calls[:2])],
            [
                f"Could not join the group video within 1 s. Peer {self.ann.id[:8]} has not responded yet.",
                f"Could not join the group video within 15 s. Peer {self.ann.id[:8]} {UNREACHABLE}.",
            ],
        )
        self.assertEqual((self.seeds(self.bob), group.info.state), ({self.ann.id}, "joining"))
        calls[2].cancel()
        self.failureResultOf(calls[2], CancelledError)
        self.assertEqual((self.seeds(self.bob), group.info.state), (set(), "open"))

    def test_refusal_by_a_private_group_marks_the_name_and_ends_the_join_at_once(self):
        self.join(self.ann, private=True)
        group = self.open(self.bob)
        call = group.join_network()
        self.network.advance(0.5)
        self.assertIn(f"Peer {self.ann.id[:8]} admits only invited peers", self.error_of(call))
        self.assertEqual((group.info.private, self.seeds(self.bob), group.joiner.may_link()), (True, set(), False))

    def test_name_stays_private_if_its_marker_cannot_be_written(self):
        founder, events = self.join(self.ann, private=True), logged(self)
        group = self.open(self.bob)
        with patch.object(PrivateMarker, "create", side_effect=DataDirError("The disk is full.")):
            self.join_error(group)
            group.joiner.mark_private()
        self.leave(founder)
        group.join_network(timeout=None).addErrback(lambda _: None)
        self.network.advance(1)
        self.assertEqual((group.info.private, group.joiner.may_link()), (True, False))
        self.assertEqual(texts(events).count("Cannot record that the group video is private. The disk is full."), 1)

    def test_held_or_suspended_group_is_not_created_and_the_timeout_gives_the_reason(self):
        held, suspended = self.open(self.ann), self.open(self.bob)
        held.joiner.hold, suspended.shell.failure = "Wait.", LogError("The disk is full.")
        calls = [group.join_network(timeout=3) for group in (held, suspended)]
        self.network.advance(3.1)
        self.assertEqual([self.error_of(call).partition("3 s. ")[2] for call in calls], ["Wait.", "The disk is full."])

    def test_peer_with_a_colliding_tag_delays_the_creation_only_until_it_has_denied(self):
        self.advertise(self.ann)
        call = self.open(self.bob).join_network()
        self.network.advance(0.5)
        self.successResultOf(call)

    def test_stopping_fails_the_pending_calls(self):
        group = self.open(self.ann, private=True)
        call = group.join_network()
        self.leave(group)
        self.failureResultOf(call, NotRunning)


class PrivateCreationTests(JoinerCase):
    def test_group_is_advertised_without_links_before_it_is_created(self):
        group = self.open(self.ann, private=True)
        call = group.join_network()
        self.network.advance(CLAIM_DELAY - 0.5)
        self.assertNoResult(call)
        self.assertEqual((self.sees_tag_of(self.ann), group.joiner.may_link()), (True, False))
        self.network.advance(1.6)
        self.successResultOf(call)
        self.assertEqual(self.join(self.bob, line=group.invite(name="bob")).info.members, 2)

    def test_creator_remembers_that_the_name_is_private_without_the_data_of_the_group(self):
        self.leave(self.join(self.ann, private=True))
        del self.network._peers[self.ann].groups["video"]
        self.assertIn("is private, and this peer was not invited", self.join_error(self.open(self.ann)))

    def test_group_is_neither_advertised_nor_created_before_the_main_join(self):
        node = self.network._make(self.network.world.add(), start=True)  # neither a genesis, nor joining
        group = self.open(node, private=True)
        call = group.join_network(timeout=10)
        self.network.advance(9)
        self.assertFalse(group.joiner.is_advertised)
        self.network.advance(2)
        self.assertIn("has not joined the main network yet", self.error_of(call))

    def test_advertiser_that_has_denied_is_probed_once_more_before_the_creation(self):
        for advertiser, delay in (self.cat, CLAIM_DELAY), (self.ann, OUTRANKED_CLAIM_DELAY):
            name = advertiser.id[:8]
            self.advertise(advertiser, name=name)
            dials = self.watch_dials(self.bob)
            self.network.result(self.open(self.bob, name, private=True).join_network())
            [(first, one), (second, other)] = dials
            self.assertEqual((one, other, round(second - first)), (advertiser.id, advertiser.id, delay))

    def test_unreachable_advertisers_are_probed_in_turn_until_one_is_in_the_group(self):
        self.join(self.ann)
        self.join(self.cat)
        self.network.node()  # keeps Bob's directory up to date
        self.network.settle()
        self.network.partition([self.bob], [self.ann, self.cat])
        dials, group = self.watch_dials(self.bob), self.open(self.bob, private=True)
        call = group.join_network(timeout=None)
        self.network.world.run_until(lambda: len(dials) == 4, 60)
        self.assertEqual(sorted(peer for _, peer in dials[2:]), [self.ann.id, self.cat.id])
        self.assertNoResult(call)
        self.network.heal()
        self.assertIn("only its first creator owns", str(self.assertRaises(JoinError, self.network.result, call)))
        trunks = itertools.chain(*group.joiner._port.pool.trunks.values())
        self.assertFalse(any(trunk.channels for trunk in trunks))

    def test_peer_with_the_log_or_a_dictionary_of_a_public_group_creates_no_private_one(self):
        groups = [self.join(node) for node in (self.ann, self.bob)]
        groups[1].dictionary("pay")
        groups[0].dictionary("pay")["account"] = "Ann's"
        self.network.advance(3)
        self.leave(*groups)
        disk = self.disk_of(self.bob)
        disk.log = MemoryLog(disk.config)
        del self.disk_of(self.ann).log.saved.values["member"]  # as after a long absence
        for node in self.ann, self.bob:
            self.assertIn("has the data of a public group", self.join_error(self.open(node, private=True)))


class MergeTests(JoinerCase):
    def test_denial_counts_until_the_advertiser_has_a_new_record(self):
        self.join(self.bob)
        dials = self.watch_dials(self.bob)
        for count, about in enumerate(["", "room=2"], 1):
            self.advertise(self.ann, about)
            self.network.advance(8)
            self.assertEqual(len(dials), count)

    def test_member_without_the_tag_is_dialled_at_once_only_if_it_has_left_the_main_network(self):
        """The tag of a member that is still in the main network may be in transit. Neither counts as a split."""
        group, _, _ = (self.join(node) for node in (self.ann, self.bob, self.cat))
        dialled = []
        self.patch(PeerCore, "meet_member", lambda core, address, peer, now: dialled.append((core.peer, peer)) or [])
        self.bob.shell.describe("")
        self.network.freeze(self.cat)
        self.network._peers[self.cat].thaw()
        self.cat.shell.leave()  # only the main network
        self.network.advance(FIRST_BACKOFF - 0.1)
        self.assertEqual([peer for own, peer in dialled if own == self.ann.id], [self.cat.id])
        self.network.advance(2.2)
        self.assertIn((self.ann.id, self.bob.id), dialled)
        self.network.advance(REPORT_DELAY)
        self.assertEqual(group.info.unreachable, {})
