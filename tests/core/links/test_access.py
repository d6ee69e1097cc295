"""Tests for admission control: proofs of the network key, and allow and deny lists."""

import ipaddress
from itertools import product

import attrs
import msgspec
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import NETWORK, OWN, Line, Puppet, Stage, peer_id
from twisted_p2p.core import wire
from twisted_p2p.core.actions import Dial, Kind, Reason, RefusalReason
from twisted_p2p.core.config import LAN
from twisted_p2p.core.links.access import AccessRules, PeerList, Role, admission_proof, derive_key

OLD, NEW, OTHER = (derive_key(secret, NETWORK) for secret in (b"old" * 16, b"new" * 16, b"other" * 16))
BINDING = b"\x07" * 32
HOST = "10.0.1.16"
STEPS = ((OLD,), (OLD, NEW), (NEW, OLD), (NEW,))
"""The steps of a key rotation. Peers at adjacent steps always accept each other."""


def listed(*texts: str) -> PeerList:
    """Build a list from peer ids, addresses and ranges."""
    ids = [text for text in texts if len(text) == 64]
    return PeerList.of(ids, [ipaddress.ip_network(text) for text in texts if len(text) != 64])


class ProofTests(SynchronousTestCase):
    """A proof is valid for only one end of one connection."""

    def test_same_secret_derives_a_different_key_for_each_network(self) -> None:
        secret = b"secret" * 8
        keys = {derive_key(secret, network) for network in ("p2p", "p2p2", "test")}
        self.assertEqual(len(keys), 3)
        self.assertEqual({len(key) for key in keys}, {32})

    def test_proof_depends_on_every_input(self) -> None:
        good = (OLD, Role.DIALLER, OWN, peer_id(1), "exporter 00")
        others = (
            (NEW, *good[1:]),
            (OLD, Role.DIALLED, *good[2:]),
            (OLD, Role.DIALLER, peer_id(1), OWN, good[4]),
            (*good[:4], "exporter 01"),
            (*good[:4], "nonces 00"),
        )
        proofs = {admission_proof(*arguments) for arguments in (good, *others)}
        self.assertEqual(len(proofs), 6)

    def test_proven_key_returns_the_matching_key_or_the_refusal_reason(self) -> None:
        for proven, accepted in product((OLD, NEW, OTHER), STEPS):
            proof = admission_proof(proven, Role.DIALLER, OWN, peer_id(1), "exporter 00")
            found = AccessRules(accepted).proven_key(proof, Role.DIALLER, OWN, peer_id(1), "exporter 00")
            self.assertEqual(found, proven if proven in accepted else RefusalReason.WRONG_KEY)
        arguments = (Role.DIALLER, OWN, peer_id(1), "exporter 00")
        self.assertEqual(AccessRules((OLD,)).proven_key("", *arguments), RefusalReason.NO_KEY)
        self.assertEqual(AccessRules().proven_key("", *arguments), b"")
        self.assertEqual(AccessRules().proven_key("0" * 64, *arguments), RefusalReason.KEY_UNWANTED)

    def test_secrets_do_not_appear_in_reprs(self) -> None:
        stage = Stage(access=AccessRules((OLD,)))
        line = TLSLine.inbound(stage, Puppet(0x10))
        line.send(line.keyed_hello(OLD))
        link = stage.core.links.by_id[line.number]
        self.assertEqual(link.key, OLD)
        for shown in (repr(link), repr(stage.core.links.access), str(stage.refused)):
            for secret in (OLD, BINDING):
                self.assertNotIn(repr(secret), shown)
                self.assertNotIn(secret.hex(), shown)


class TLSLine(Line):
    """A connection whose transport authenticates the puppet."""

    binding = BINDING

    @classmethod
    def inbound(cls, stage: Stage, puppet: Puppet, binding: bytes = BINDING, host: str = HOST) -> TLSLine:
        """Connect from the puppet to the core."""
        return cls._up(stage, puppet, None, binding, host)

    @classmethod
    def dialled(cls, stage: Stage, puppet: Puppet, dial: Dial, binding: bytes = BINDING) -> TLSLine:
        """Connect the puppet as the result of the core's dial."""
        return cls._up(stage, puppet, dial, binding, dial.host)

    @classmethod
    def _up(cls, stage: Stage, puppet: Puppet, dial: Dial | None, binding: bytes, host: str) -> TLSLine:
        stage._numbers += 1
        line = cls(stage, puppet, stage._numbers)
        stage.lines[line.number], line.binding = line, binding
        number = None if dial is None else dial.dial
        stage.perform(stage.core.link_up(line.number, number, stage.now, host, proves=True))
        assert line.peek() == [] or line.ended is not None
        stage.perform(stage.core.link_secured(line.number, puppet.peer, stage.now, binding))
        return line

    def admission(self, key: bytes, role: Role = Role.DIALLER) -> str:
        """Return the puppet's proof of the network key."""
        return admission_proof(key, role, self.puppet.peer, OWN, f"exporter {self.binding.hex()}")

    def keyed_hello(self, key: bytes, role: Role = Role.DIALLER) -> wire.Hello:
        """Return the puppet's HELLO with a proof of `key`."""
        return self.hello_with(self.admission(key, role))

    def hello_with(self, proof: str) -> wire.Hello:
        """Return the puppet's HELLO with an arbitrary proof."""
        return msgspec.structs.replace(self.hello(), admission=proof)


class AccessCase(SynchronousTestCase):
    """Shared helpers for the admission tests."""

    def setUp(self) -> None:
        self.puppet = Puppet(0x10)

    def check_refused(self, line: Line, why: RefusalReason) -> None:
        """Assert that the puppet received only "not-admitted", and that the local report gives `why`."""
        self.assertEqual(
            [frame for frame in line.peek() if not isinstance(frame, wire.Hello)], [wire.Bye("not-admitted")]
        )
        assert line.ended is not None
        self.assertEqual(line.ended.reason, Reason.NOT_ADMITTED)
        self.assertEqual(line.stage.refused[-1].why, why)
        self.assertFalse(line.stage.core.membership.is_alive(line.puppet.peer))

    def check_open(self, line: Line) -> None:
        """Assert that the link is open."""
        self.assertIsNone(line.ended)
        self.assertTrue(line.stage.core.links.by_id[line.number].is_open)

    def dial_of(self, stage: Stage, puppet: Puppet) -> Dial:
        """Add the puppet to the directory, and return the core's dial to it."""
        stage.core.membership.merge([puppet.record()])
        stage.pass_time(3)
        [dial] = [dial for dial in stage.take_dials() if (dial.host, dial.port) == puppet.address][:1]
        return dial


class TLSKeyTests(AccessCase):
    """Over TLS, only peers with a network key are admitted."""

    def test_inbound_proof_is_answered_with_a_proof_of_the_same_key(self) -> None:
        for keys, key in ((STEPS[0], OLD), (STEPS[1], OLD), (STEPS[1], NEW), (STEPS[2], OLD), (STEPS[3], NEW)):
            stage = Stage(access=AccessRules(keys))
            line = TLSLine.inbound(stage, self.puppet)
            self.assertEqual(line.take(), [])
            line.send(line.keyed_hello(key))
            [hello] = line.take_kind(wire.Hello)
            assert isinstance(hello, wire.Hello)
            expected = admission_proof(key, Role.DIALLED, OWN, self.puppet.peer, f"exporter {BINDING.hex()}")
            self.assertEqual(hello.admission, expected)
            self.check_open(line)
            self.assertEqual(stage.refused, [])

    def test_dialler_proves_its_first_key_and_accepts_any_of_its_keys(self) -> None:
        for keys, answer in product(STEPS, (OLD, NEW)):
            stage = Stage(access=AccessRules(keys))
            line = TLSLine.dialled(stage, self.puppet, self.dial_of(stage, self.puppet))
            [hello] = line.take()
            assert isinstance(hello, wire.Hello)
            expected = admission_proof(keys[0], Role.DIALLER, OWN, self.puppet.peer, f"exporter {BINDING.hex()}")
            self.assertEqual(hello.admission, expected)
            line.send(line.keyed_hello(answer, Role.DIALLED))
            if answer in keys:
                self.check_open(line)
            else:
                self.assertEqual(stage.refused[-1].why, RefusalReason.WRONG_KEY)
                self.assertIsNotNone(line.ended)

    def test_wrong_missing_or_unexpected_key_receives_only_a_refusal(self) -> None:
        for keys, key, why in (
            ((OLD,), OTHER, RefusalReason.WRONG_KEY),
            ((OLD,), None, RefusalReason.NO_KEY),
            ((), OLD, RefusalReason.KEY_UNWANTED),
        ):
            stage = Stage(access=AccessRules(keys))
            line = TLSLine.inbound(stage, self.puppet)
            line.send(line.hello() if key is None else line.keyed_hello(key))
            self.assertEqual([type(frame) for frame in line.peek()], [wire.Bye])
            self.check_refused(line, why)

    def test_proof_replayed_on_another_connection_is_refused(self) -> None:
        stage = Stage(access=AccessRules((OLD,)))
        first = TLSLine.inbound(stage, self.puppet)
        proof = first.admission(OLD)
        second = TLSLine.inbound(stage, self.puppet, binding=b"\x08" * 32)
        second.send(second.hello_with(proof))
        self.check_refused(second, RefusalReason.WRONG_KEY)
        first.send(first.hello_with(proof))
        self.check_open(first)

    def test_proof_made_by_another_peer_is_refused(self) -> None:
        stage = Stage(access=AccessRules((OLD,)))
        line, other = TLSLine.inbound(stage, self.puppet), TLSLine.inbound(stage, Puppet(0x20))
        line.send(line.hello_with(other.admission(OLD)))
        self.check_refused(line, RefusalReason.WRONG_KEY)

    def test_reflected_proof_or_proof_for_the_wrong_role_is_refused(self) -> None:
        stage = Stage(access=AccessRules((OLD,)))
        for reflect in (True, False):
            puppet = Puppet(0x30 + reflect)
            line = TLSLine.dialled(stage, puppet, self.dial_of(stage, puppet))
            [hello] = line.take()
            assert isinstance(hello, wire.Hello)
            line.send(line.hello_with(hello.admission if reflect else line.admission(OLD, Role.DIALLER)))
            assert line.ended is not None
            self.assertEqual((line.ended.reason, stage.refused[-1].why), (Reason.NOT_ADMITTED, RefusalReason.WRONG_KEY))

    def test_connection_without_channel_binding_is_refused_if_a_key_is_set(self) -> None:
        for keys, reason in (((OLD,), Reason.NO_TLS), ((), None)):
            stage = Stage(access=AccessRules(keys))
            line = TLSLine.inbound(stage, self.puppet, binding=b"")
            self.assertEqual(line.ended.reason if line.ended else None, reason)

    def test_network_key_does_not_allow_using_another_peers_record(self) -> None:
        stage = Stage(access=AccessRules((OLD,)))
        line = TLSLine.inbound(stage, self.puppet)
        line.send(msgspec.structs.replace(line.keyed_hello(OLD), record=Puppet(0x20).record()))
        assert line.ended is not None
        self.assertEqual(line.ended.reason, Reason.BAD_SIGNATURE)

    def test_self_dial_reports_own_address_even_if_not_on_the_allow_list(self) -> None:
        stage = Stage(access=AccessRules((OLD,), allow=listed(peer_id(0x20))), joined=False)
        stage.perform(stage.core.join([("10.0.0.1", 5050)], stage.now))
        [dial] = stage.take_dials()
        line = TLSLine.dialled(stage, Puppet(0x80), dial)
        [hello] = line.take()
        assert isinstance(hello, wire.Hello)
        back = TLSLine.inbound(stage, Puppet(0x80))
        back.send(hello)
        self.assertEqual(back.take(), [wire.Bye("own-address")])
        line.send(wire.Bye("own-address"))
        self.assertEqual([*stage.core.links.seeds.own], [("10.0.0.1", 5050)])


class PlaintextKeyTests(AccessCase):
    """Without TLS, the proof of the network key is bound to both nonces."""

    def admission(self, line: Line, theirs: str, key: bytes, role: Role) -> str:
        """Return the puppet's proof of the network key."""
        nonces = (line.nonce, theirs) if role is Role.DIALLER else (theirs, line.nonce)
        return admission_proof(key, role, line.puppet.peer, OWN, "nonces {} {}".format(*nonces))

    def proof(self, line: Line, hello: wire.Frame, key: bytes | None, role: Role = Role.DIALLER) -> wire.Proof:
        """Return the puppet's PROOF of its own key and the network key."""
        assert isinstance(hello, wire.Hello)
        proof = "" if key is None else self.admission(line, hello.nonce, key, role)
        return msgspec.structs.replace(line.puppet.proof(OWN, hello.nonce, line.nonce), admission=proof)

    def test_dialled_peer_proves_the_same_key_only_after_the_dialler(self) -> None:
        for keys, key in product(STEPS, (OLD, NEW)):
            stage = Stage(access=AccessRules(keys))
            line = stage.connect(self.puppet)
            line.send(line.hello())
            [hello] = line.take()
            assert isinstance(hello, wire.Hello)
            self.assertEqual(hello.admission, "")
            line.send(self.proof(line, hello, key))
            if key not in keys:
                self.check_refused(line, RefusalReason.WRONG_KEY)
                continue
            [proof] = line.take_kind(wire.Proof)
            assert isinstance(proof, wire.Proof)
            expected = admission_proof(key, Role.DIALLED, OWN, self.puppet.peer, f"nonces {line.nonce} {hello.nonce}")
            self.assertEqual(proof.admission, expected)
            self.check_open(line)

    def test_dialler_proves_first_and_requires_a_proof_in_return(self) -> None:
        for keys, answer in product(STEPS, (OLD, NEW, None)):
            stage = Stage(access=AccessRules(keys))
            line = stage.connect(self.puppet, self.dial_of(stage, self.puppet))
            [hello] = line.take()
            line.send(line.hello())
            [proof] = line.take()
            assert isinstance(hello, wire.Hello) and isinstance(proof, wire.Proof)
            expected = admission_proof(
                keys[0], Role.DIALLER, OWN, self.puppet.peer, f"nonces {hello.nonce} {line.nonce}"
            )
            self.assertEqual(proof.admission, expected)
            line.send(self.proof(line, hello, answer, Role.DIALLED))
            if answer in keys:
                self.check_open(line)
            else:
                assert line.ended is not None
                self.assertEqual(line.ended.reason, Reason.NOT_ADMITTED)

    def test_missing_or_unexpected_key_is_refused(self) -> None:
        for keys, key, why in (((OLD,), None, RefusalReason.NO_KEY), ((), OLD, RefusalReason.KEY_UNWANTED)):
            stage = Stage(access=AccessRules(keys))
            line = stage.connect(self.puppet)
            line.send(line.hello())
            [hello] = line.take_kind(wire.Hello)
            line.send(self.proof(line, hello, key))
            self.check_refused(line, why)

    def test_replayed_or_reflected_proof_is_refused(self) -> None:
        stage = Stage(access=AccessRules((OLD,)))
        first = stage.connect(self.puppet)
        first.send(first.hello())
        [hello] = first.take()
        seen = self.proof(first, hello, OLD)
        first.send(seen)
        self.check_open(first)
        [ours] = first.take_kind(wire.Proof)
        assert isinstance(ours, wire.Proof)
        for stolen in (seen.admission, ours.admission):
            line = stage.connect(Puppet(0x20))
            line.nonce = first.nonce
            line.send(line.hello())
            [hello] = line.take()
            line.send(msgspec.structs.replace(self.proof(line, hello, None), admission=stolen))
            self.check_refused(line, RefusalReason.WRONG_KEY)

    def test_unbound_proof_in_hello_is_ignored(self) -> None:
        stage = Stage(access=AccessRules((OLD,)))
        line = stage.connect(self.puppet)
        line.send(
            msgspec.structs.replace(
                line.hello(), admission=admission_proof(OLD, Role.DIALLER, self.puppet.peer, OWN, "")
            )
        )
        [hello] = line.take()
        line.send(self.proof(line, hello, None))
        self.check_refused(line, RefusalReason.NO_KEY)


class ReloadTests(AccessCase):
    """The admission rules change while links are open."""

    def test_peers_at_adjacent_rotation_steps_can_dial_each_other(self) -> None:
        for here, there in [(n, n + d) for n in range(4) for d in (-1, 0, 1) if 0 <= n + d < 4]:
            stage = Stage(access=AccessRules(STEPS[here]))
            inbound = TLSLine.inbound(stage, self.puppet)
            inbound.send(inbound.keyed_hello(STEPS[there][0]))
            self.check_open(inbound)
            other = Puppet(0x20)
            line = TLSLine.dialled(stage, other, self.dial_of(stage, other))
            [hello] = line.take()
            assert isinstance(hello, wire.Hello)
            proven = AccessRules(STEPS[there]).proven_key(
                hello.admission, Role.DIALLER, OWN, other.peer, f"exporter {BINDING.hex()}"
            )
            assert isinstance(proven, bytes)
            line.send(line.keyed_hello(proven, Role.DIALLED))
            self.check_open(line)

    def test_retiring_a_key_closes_only_the_links_that_used_it(self) -> None:
        stage = Stage(access=AccessRules(STEPS[1]))
        old, new = TLSLine.inbound(stage, self.puppet), TLSLine.inbound(stage, Puppet(0x20), b"\x09" * 32)
        old.send(old.keyed_hello(OLD))
        new.send(new.keyed_hello(NEW))
        stage.perform(stage.core.admit(AccessRules(STEPS[2]), stage.now))
        self.check_open(old)
        stage.perform(stage.core.admit(AccessRules(STEPS[3]), stage.now))
        self.assertEqual(old.ended.reason if old.ended else None, Reason.NOT_ADMITTED)
        self.assertEqual(stage.refused[-1].why, RefusalReason.KEY_RETIRED)
        self.check_open(new)

    def test_adding_the_first_or_removing_the_last_key_closes_existing_links(self) -> None:
        for before, after, why in (((), (OLD,), RefusalReason.NO_KEY), ((OLD,), (), RefusalReason.KEY_UNWANTED)):
            stage = Stage(access=AccessRules(before))
            line = TLSLine.inbound(stage, self.puppet)
            line.send(line.keyed_hello(OLD) if before else line.hello())
            self.check_open(line)
            stage.perform(stage.core.admit(AccessRules(after), stage.now))
            self.assertEqual(line.ended.reason if line.ended else None, Reason.NOT_ADMITTED)
            self.assertEqual(stage.refused[-1].why, why)

    def test_new_deny_entry_closes_matching_links_even_during_the_handshake(self) -> None:
        for deny in (self.puppet.peer, HOST, "10.0.0.0/8"):
            stage = Stage()
            line, silent = TLSLine.inbound(stage, self.puppet), TLSLine.inbound(stage, self.puppet)
            line.send(line.hello())
            bystander = TLSLine.inbound(stage, Puppet(0x20), host="192.0.2.1")
            bystander.send(bystander.hello())
            stage.perform(stage.core.admit(AccessRules(deny=listed(deny)), stage.now))
            for each in (line, silent):
                self.assertEqual(each.ended.reason if each.ended else None, Reason.NOT_ADMITTED)
            self.check_open(bystander)

    def test_rule_change_clears_the_backoff_for_a_peer_that_refused_us(self) -> None:
        stage = Stage(access=AccessRules((OLD,)))
        line = TLSLine.dialled(stage, self.puppet, self.dial_of(stage, self.puppet))
        line.send(wire.Bye("not-admitted"))
        record = self.puppet.record()
        self.assertFalse(stage.core.links.may_dial(record))
        stage.perform(stage.core.admit(AccessRules((NEW,)), stage.now))
        self.assertTrue(stage.core.links.may_dial(record))


class AccessListTests(AccessCase):
    """Peers are admitted or refused by id and by address."""

    def test_allow_list_admits_by_id_or_address_and_deny_list_overrides_it(self) -> None:
        allow = listed(self.puppet.peer, "192.0.2.0/24")
        for peer, host, deny, why in (
            (self.puppet, "10.9.9.9", (), None),
            (Puppet(0x20), "192.0.2.77", (), None),
            (Puppet(0x20), "::ffff:192.0.2.77", (), None),
            (Puppet(0x20), "10.9.9.9", (), RefusalReason.NOT_ALLOWED),
            (Puppet(0x20), "2001:db8::1", (), RefusalReason.NOT_ALLOWED),
            (self.puppet, "10.9.9.9", (self.puppet.peer,), RefusalReason.DENIED),
            (self.puppet, "10.9.9.9", ("10.9.0.0/16",), RefusalReason.DENIED),
            (Puppet(0x20), "192.0.2.77", ("192.0.2.77",), RefusalReason.DENIED),
        ):
            stage = Stage(access=AccessRules(allow=allow, deny=listed(*deny)))
            line = TLSLine.inbound(stage, peer, host=host)
            if line.ended is None:
                line.send(line.hello())
            if why is None:
                self.check_open(line)
            else:
                self.check_refused(line, why)

    def test_without_tls_claimed_id_can_refuse_but_only_proven_id_admits(self) -> None:
        stage = Stage(access=AccessRules(allow=listed(self.puppet.peer), deny=listed(peer_id(0x20))))
        for number, why in ((0x20, RefusalReason.DENIED), (0x30, RefusalReason.NOT_ALLOWED)):
            line = stage.connect(Puppet(number))
            line.send(line.hello())
            self.check_refused(line, why)
        thief = stage.connect(self.puppet)
        thief.send(thief.hello())
        thief.send(wire.Proof("0" * 128))
        self.assertEqual(thief.ended.reason if thief.ended else None, Reason.BAD_SIGNATURE)
        self.check_open(stage.meet(self.puppet))

    def test_denied_peer_found_by_a_dial_is_refused(self) -> None:
        stage = Stage(access=AccessRules(deny=listed(peer_id(0x20))))
        line = TLSLine.dialled(stage, Puppet(0x20), self.dial_of(stage, self.puppet))
        self.check_refused(line, RefusalReason.DENIED)

    def test_excluded_peer_is_neither_dialled_nor_declared_failed(self) -> None:
        for access in (
            AccessRules(deny=listed(self.puppet.peer)),
            AccessRules(deny=listed(self.puppet.address[0])),
            AccessRules(allow=listed(peer_id(0x20))),
            AccessRules(allow=listed("192.0.2.0/24")),
        ):
            stage = Stage(access=access)
            stage.core.membership.merge([self.puppet.record()])
            stage.pass_time(120)
            self.assertEqual(stage.take_dials(), [])
            self.assertEqual(stage.changes_of(Kind.FAILED), [])
            self.assertEqual(stage.core.detection.suspicions, {})

    def test_probes_skip_excluded_peers_and_go_to_other_peers(self) -> None:
        stage = Stage(access=AccessRules(deny=listed(self.puppet.peer)))
        other = Puppet(0x20)
        stage.core.membership.merge([self.puppet.record(), other.record()])
        stage.pass_time(1 + 1.2 * LAN.probe_interval)
        self.assertEqual({(dial.host, dial.port) for dial in stage.take_dials()}, {other.address})

    def test_denied_genesis_address_is_not_dialled_and_the_reason_is_reported(self) -> None:
        stage = Stage(access=AccessRules(deny=listed("10.0.1.0/24")), joined=False)
        stage.perform(stage.core.join([self.puppet.address], stage.now))
        stage.pass_time(10)
        self.assertEqual(stage.take_dials(), [])
        self.assertEqual({change.reason for change in stage.changes if change.kind is Kind.RETRY}, {"not-admitted"})

    def test_host_name_is_dialled_and_checked_once_resolved(self) -> None:
        for access in (AccessRules(deny=listed("10.0.1.0/24")), AccessRules(allow=listed("192.0.2.0/24"))):
            stage = Stage(access=access, joined=False)
            stage.perform(stage.core.join([("peer.example", 7)], stage.now))
            [dial] = stage.take_dials()
            line = TLSLine.dialled(stage, self.puppet, attrs.evolve(dial, host=HOST))
            self.assertEqual(line.ended.reason if line.ended else None, Reason.NOT_ADMITTED)

    @given(st.lists(st.ip_addresses(network="10.0.0.0/24") | st.ip_addresses(v=6)), st.integers(0, 8))
    @example(
        [*map(ipaddress.ip_address, ["10.0.0.8", "10.0.0.15", "2001:db8::8", "10.0.0.16", "::9", "2001:db8::f"])], 3
    )
    def test_list_matches_exactly_the_hosts_in_its_ranges(
        self, hosts: list[ipaddress.IPv4Address | ipaddress.IPv6Address], shorter: int
    ) -> None:
        prefixes = [(host, host.max_prefixlen - shorter) for host in hosts[::2]]
        ranges = [ipaddress.ip_network(prefix, strict=False) for prefix in prefixes]
        found = PeerList.of((), ranges)
        for host in hosts:
            mapped = isinstance(host, ipaddress.IPv6Address) and host.ipv4_mapped is not None
            if not mapped:
                self.assertEqual(found.matches("", str(host)), any(host in each for each in ranges))


class RefusalIsNotFailureTests(AccessCase):
    """A refusal of admission by either side shows that the peer is alive."""

    def refuse(self, stage: Stage, found: Puppet | None = None, is_tls: bool = True) -> None:
        """Answer the core's dial with a refusal, from the expected puppet or from `found`."""
        dial = self.dial_of(stage, self.puppet)
        line: Line
        line = TLSLine.dialled(stage, found or self.puppet, dial) if is_tls else stage.connect(self.puppet, dial)
        line.send(wire.Bye("not-admitted"))

    def test_peer_that_refuses_us_is_reported_but_not_suspected(self) -> None:
        for is_tls in (True, False):
            stage = Stage()
            self.refuse(stage, is_tls=is_tls)
            stage.pass_time(1)
            self.assertEqual(stage.core.detection.suspicions, {})
            self.assertEqual(
                [(each.peer, each.why) for each in stage.refused], [(self.puppet.peer, RefusalReason.REFUSES_US)]
            )

    def test_refusal_by_a_different_peer_does_not_clear_the_expected_peer(self) -> None:
        stage = Stage()
        self.refuse(stage, found=Puppet(0x30))
        self.assertEqual([*stage.core.detection.suspicions], [self.puppet.peer])

    def test_witness_reports_a_refusing_peer_as_reached_only_if_authenticated(self) -> None:
        for is_tls, said in ((True, [True]), (False, [])):
            stage = Stage()
            asker = stage.befriend(Puppet(0x20))
            stage.core.membership.merge([self.puppet.record()])
            stage.take_dials()
            asker.send(wire.Suspect(self.puppet.peer, self.puppet.record().incarnation))
            asker.take()
            [dial] = [dial for dial in stage.take_dials() if (dial.host, dial.port) == self.puppet.address]
            line: Line
            line = TLSLine.dialled(stage, self.puppet, dial) if is_tls else stage.connect(self.puppet, dial)
            line.send(wire.Bye("not-admitted"))
            asker.send(wire.Suspect(self.puppet.peer, self.puppet.record().incarnation))
            verdicts = [frame.reached for frame in asker.take_kind(wire.Verdict) if isinstance(frame, wire.Verdict)]
            self.assertEqual(verdicts, said)

    def test_witness_sends_no_verdict_on_a_denied_peer(self) -> None:
        stage = Stage(access=AccessRules(deny=listed(self.puppet.peer)))
        asker = stage.befriend(Puppet(0x20))
        stage.core.membership.merge([self.puppet.record()])
        asker.send(wire.Suspect(self.puppet.peer, self.puppet.record().incarnation))
        stage.pass_time(10)
        self.assertEqual(asker.take_kind(wire.Verdict), [])

    def test_neighbour_lost_through_a_refusal_is_not_suspected(self) -> None:
        for by_us in (True, False):
            stage = Stage()
            line = stage.befriend(self.puppet)
            if by_us:
                stage.perform(stage.core.admit(AccessRules(deny=listed(self.puppet.peer)), stage.now))
            else:
                line.send(wire.Bye("not-admitted"))
            self.assertEqual(stage.core.overlay.active, {})
            stage.pass_time(1)
            self.assertEqual(stage.core.detection.suspicions, {})
            [down] = [change for change in stage.changes if change.kind is Kind.LINK_DOWN]
            self.assertEqual(down.reason, "not-admitted")

    def test_denying_a_suspect_ends_the_suspicion(self) -> None:
        stage = Stage()
        stage.fail(self.dial_of(stage, self.puppet))
        self.assertEqual([*stage.core.detection.suspicions], [self.puppet.peer])
        stage.perform(stage.core.admit(AccessRules(deny=listed(self.puppet.peer)), stage.now))
        stage.pass_time(300)
        self.assertEqual(stage.core.detection.suspicions, {})
        self.assertEqual(stage.changes_of(Kind.FAILED), [])

    def test_refusing_peer_is_redialled_with_backoff(self) -> None:
        stage = Stage()
        dials = []
        stage.core.membership.merge([self.puppet.record()])
        while stage.now < 1_600_000_000 + 600:
            stage.pass_time(1)
            for dial in stage.take_dials():
                dials.append(stage.now)
                TLSLine.dialled(stage, self.puppet, dial).send(wire.Bye("not-admitted"))
        self.assertLess(len(dials), 40)
        self.assertGreater(len(dials), 15)
        self.assertEqual(stage.changes_of(Kind.FAILED), [])
