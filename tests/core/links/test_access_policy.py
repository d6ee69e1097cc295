"""Tests for `AccessPolicy`: which rule applies to which route."""

from ipaddress import ip_network
from types import SimpleNamespace

import attrs
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from twisted_p2p.core.links.access import AccessRules, PeerList
from twisted_p2p.core.links.access_policy import AccessRoute

ANN, INSIDE, OUTSIDE = Puppet(0x10), "40.0.0.1", "41.0.0.1"
ID, OTHER_ID = PeerList.of([ANN.peer]), PeerList.of([Puppet(0x20).peer])
RANGE = PeerList.of(ranges=[ip_network("40.0.0.0/8")])
ROUTES = AccessRoute.RELAYED_OUT, AccessRoute.RELAYED_IN, AccessRoute.POLL, AccessRoute.GROUP_PATH

# The situation, the observed address, and the refusal on each of `ROUTES`.
TABLE = [
    ({}, "", "- - - -"),
    ({"allow": ID}, "", "- - - -"),
    ({"allow": OTHER_ID, "host": "ann"}, "", "NOT_ALLOWED NOT_ALLOWED NOT_ALLOWED NOT_ALLOWED"),
    ({"allow": RANGE}, OUTSIDE, "NOT_ALLOWED NOT_ALLOWED NOT_ALLOWED NOT_ALLOWED"),
    ({"allow": RANGE}, INSIDE, "NOT_ALLOWED NOT_ALLOWED - -"),
    ({"allow": RANGE, "host": INSIDE}, OUTSIDE, "NOT_ALLOWED NOT_ALLOWED - -"),
    ({"allow": RANGE, "link_from": INSIDE}, "", "NOT_ALLOWED NOT_ALLOWED - -"),
    ({"allow": RANGE, "host": "ann"}, "", "NOT_ALLOWED NOT_ALLOWED NOT_ALLOWED -"),
    ({"allow": RANGE, "host": "ann"}, INSIDE, "NOT_ALLOWED NOT_ALLOWED - -"),
    ({"allow": RANGE, "host": "ann"}, OUTSIDE, "NOT_ALLOWED NOT_ALLOWED NOT_ALLOWED NOT_ALLOWED"),
    ({"deny": ID, "allow": ID}, "", "DENIED DENIED DENIED DENIED"),
    ({"deny": RANGE}, OUTSIDE, "- - - -"),
    ({"deny": RANGE}, INSIDE, "DENIED DENIED DENIED DENIED"),
    ({"deny": RANGE, "host": INSIDE}, OUTSIDE, "DENIED DENIED DENIED DENIED"),
    ({"ban": ANN.peer}, "", "- BANNED BANNED BANNED"),
    ({"ban": INSIDE}, OUTSIDE, "- - - -"),
    ({"ban": INSIDE}, INSIDE, "- BANNED BANNED BANNED"),
    ({"ban": INSIDE, "host": INSIDE}, "", "- BANNED BANNED BANNED"),
    ({"member": "unlisted"}, "", "NOT_A_MEMBER NOT_A_MEMBER - -"),
    ({"member": "expelled"}, "", "NOT_A_MEMBER NOT_A_MEMBER EXPELLED EXPELLED"),
    ({"main": {"ban": ANN.peer}}, "", "BANNED BANNED BANNED BANNED"),
    ({"main": {"allow": RANGE, "host": "ann"}}, "", "- - NOT_ALLOWED -"),
    ({"main": {"allow": RANGE}}, INSIDE, "- - - -"),
]


def make_policy(host=OUTSIDE, link_from="", ban="", member="listed", main=None, **lists):
    """Return the policy of a peer to which Ann advertises `host`. With `main`, it is that of a group."""
    stage = Stage()
    stage.core.membership.merge([ANN.record(address=(host, 5050))])
    stage.perform(stage.core.admit(AccessRules(**lists), stage.now))
    if link_from:
        stage.meet(ANN, host=link_from)
    if ban:
        stage.perform(stage.core.ban(ban, "spam", 60, stage.now))
    roster = SimpleNamespace(admits=lambda _: member == "listed", is_removed=lambda _: member == "expelled")
    return attrs.evolve(stage.core.links.policy, roster=roster, main=main and (lambda: make_policy(**main)))


class AccessPolicyTests(SynchronousTestCase):
    def test_each_route_applies_its_rules(self):
        for row, (situation, seen, expected) in enumerate(TABLE):
            policy = make_policy(**situation)
            refusals = [policy.refusal(route, ANN.peer, seen) for route in ROUTES]
            self.assertEqual(" ".join(why.name if why else "-" for why in refusals), expected, f"row {row}")
