"""Seeds of the fuzzer that once reported a violation.

A change of the protocol's timing changes what a seed exercises, so each cause also has a unit test.
"""

from __future__ import annotations

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.sim import fuzz, result_checks


class SeedTests(SynchronousTestCase):
    """The checks find no violation in the plans of these seeds."""

    def check(self, seed: int, with_recovery: bool = False) -> None:
        """Run the plan of a seed, and assert that it has no violations."""
        self.assertEqual(
            list(fuzz.play(fuzz.generate_plan(seed, with_recovery=with_recovery)).violations), [], f"seed {seed}"
        )

    def test_relayed_copy_of_a_request_arrives_after_its_direct_resend(self) -> None:
        """The response stays on the direct link."""
        plan = attrs.evolve(fuzz.generate_plan(62700089, 4), validation_steps=(), expulsion_steps=())
        self.assertEqual(list(fuzz.play(plan).violations), [])

    def test_predecessors_take_the_wanted_streams_beyond_their_limit(self) -> None:
        """Their gap timeouts still end."""
        self.check(47000207, with_recovery=True)

    def test_hole_is_requested_again_after_later_bundles_were_served(self) -> None:
        """The neighbour is not penalised for a broken promise."""
        self.check(47000327, with_recovery=True)

    def test_predecessor_is_evicted_from_the_wanted_streams(self) -> None:
        """The later streams do not overtake it."""
        self.check(47000755, with_recovery=True)

    def test_false_gap_in_the_stream_of_a_peer_that_was_cut_off(self) -> None:
        """Its later messages are delivered."""
        self.check(47001323, with_recovery=True)

    def test_silent_origin_behind_nat_has_left_a_disputed_stream(self) -> None:
        """Peers that cannot link to it still report the gap at the end of that stream."""
        self.check(47001797, with_recovery=True)

    def test_request_open_when_stream_is_forgotten(self) -> None:
        """The stream does not start again from bundle 1."""
        self.check(1488438)

    def test_honest_peer_with_hostile_twin(self) -> None:
        """The honest peer's messages are delivered."""
        self.check(7100095)

    def test_accuser_expires_before_the_peer_that_it_accused(self) -> None:
        """A newcomer still learns that the accused peer has failed."""
        self.check(31000126)

    def test_restarted_peer_replaces_a_link_with_an_open_request(self) -> None:
        """The request is not sent to the new process."""
        self.check(31000448)

    def test_commit_fails_during_the_final_receipt(self) -> None:
        """A restart ends the call, which is no incomplete receipt."""
        self.check(31000675)

    def test_forgotten_genesis_first_meets_another_returning_peer(self) -> None:
        """It gets all messages that are broadcast after it has met the network."""
        self.check(31001324)

    def test_second_history_page_arrives_after_a_delivery(self) -> None:
        """The stream is not rewound, so no message is delivered twice."""
        self.check(31001883)

    def test_origin_is_forgotten_during_the_gap_timeout(self) -> None:
        """The gap is still reported."""
        self.check(31001898)

    def test_only_relay_accuses_while_its_clock_is_ahead(self) -> None:
        """All peers learn of the failure once the clock is corrected."""
        self.check(32001148)
        self.check(32000872)

    def test_living_peer_is_accused_by_a_clock_that_is_ahead(self) -> None:
        """The accused peer refutes the claim once the accuser's clock is corrected."""
        self.check(32001887)

    def test_relayed_request_is_open_when_the_restarted_peer_connects(self) -> None:
        """The request is not sent to the new process."""
        self.check(32001955)

    def test_question_repeated_after_power_failure(self) -> None:
        """An application whose data was rolled back may receive a request again."""
        self.check(20000001)

    def test_forgotten_stream_announced_again(self) -> None:
        """No gap is reported for bundles that were delivered."""
        self.check(20000084)

    def test_gap_while_neighbours_keep_changing(self) -> None:
        """All peers reach the same position."""
        self.check(20000167)

    def test_networks_unknown_to_each_other(self) -> None:
        """Messages that are no longer kept when the networks meet need not be delivered."""
        self.check(20000268)

    def test_failed_peers_name_each_other_as_relays(self) -> None:
        """Both are declared failed."""
        self.check(20000313)

    def test_hole_punched_link_of_peer_without_relay(self) -> None:
        """Both ends agree on whether the link is eager."""
        self.check(20000609)

    def test_hostile_peer_stopped_with_long_send_queue(self) -> None:
        """Its neighbours notice that it has stopped."""
        self.check(20000688)

    def test_waves_on_slow_links(self) -> None:
        """Waves stop circulating, so they do not use up the rate limit of later requests."""
        self.check(20001067)

    def test_messages_expire_before_a_new_genesis_has_a_neighbour(self) -> None:
        """The guarantee exempts these messages, and the checker demands all later ones."""
        self.check(34000210)

    def test_forgotten_peer_restarts_again_before_its_next_delivery(self) -> None:
        """Its application does not read the log entries from before the rejoin a second time."""
        self.check(34000507)

    def test_peer_restarts_with_a_fast_clock_while_another_clock_is_further_ahead(self) -> None:
        """The other peer's clock does not confirm a downtime of years, so the restarted peer keeps its positions."""
        self.check(35000917)

    def test_68_peers_request_receipts_at_once_on_lossy_links(self) -> None:
        """They exceed the rate limit on waves, and all receipts are complete after further waves."""
        self.patch(result_checks, "_QUERIES_AT_ONCE", 100)
        self.check(36001004)

    def test_scheduled_commit_failure_stops_a_peer_during_the_final_poll(self) -> None:
        """A peer that has crashed need not respond."""
        self.check(36000323)

    def test_roots_differ_for_ever_because_the_only_holder_of_a_stream_has_crashed(self) -> None:
        """Eager links still resume pushing the other streams to a neighbour that has caught up elsewhere."""
        self.check(36000497)

    def test_offender_behind_nat_sends_nothing_after_its_ban(self) -> None:
        """Peers that cannot link to it report the gap when its next message arrives."""
        self.check(37000647)

    def test_fork_notice_arrives_before_the_stream_that_its_origin_has_lost(self) -> None:
        """The notice has no messages, so the messages of that stream are not late."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(51003418, 5)).violations), [])

    def test_restored_founder_is_down_when_the_operator_checks_for_waiting_members(self) -> None:
        """The operator accepts its list after the restart."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(53000178, 5)).violations), [])

    def test_scheduled_commit_failure_stops_the_peer_that_sends_the_final_poll(self) -> None:
        """Another peer then polls the rest."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(54000587, 5)).violations), [])

    def test_partition_heals_shortly_before_the_gap_timeout(self) -> None:
        """The neighbours have joined late or banned the origin, so the probed origin must become a neighbour."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(56000448, 5)).violations), [])

    def test_lone_genesis_has_unreachable_addresses_among_its_seeds(self) -> None:
        """It probes them in turn, and so finds the live one in time."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(56000326, 5)).violations), [])

    def test_sender_of_the_final_poll_restarts_and_receives_the_repeated_poll(self) -> None:
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(57000353, 5)).violations), [])

    def test_joining_founder_expels_its_only_contact(self) -> None:
        """The members behind NAT fetch its list although it has no baseline, and it joins through them."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(57000424, 5)).violations), [])

    def test_hostile_peer_is_down_when_the_hostile_peers_are_killed(self) -> None:
        """It does not restart afterwards, when the checks expect only honest peers."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(58200610, 4)).violations), [])

    def test_direct_message_reaches_a_later_process_with_the_same_key(self) -> None:
        """That process has the application's handler too, and acknowledges the message."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(58201204, 4)).violations), [])

    def test_founder_keeps_its_address_during_a_power_failure(self) -> None:
        """The fuzzer starts no outsider there, which would leave the members behind NAT without a relay."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(58201214, 4)).violations), [])

    def test_peer_replaces_its_core_while_it_connects_to_itself(self) -> None:
        """The simulator does not report the old core's dial to the new one."""
        self.assertEqual(list(fuzz.play(fuzz.generate_plan(58000105, 5)).violations), [])
