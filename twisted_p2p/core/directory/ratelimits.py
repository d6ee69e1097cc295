"""Limits how much one peer may change in the directory, because each change is sent to all."""

from __future__ import annotations

from twisted_p2p.core.buckets import TokenBuckets
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Claim, Record


class Rations:
    """What is over a ration is not lost, if it is true: anti-entropy brings it again.

    Args:
        own: our own id.
    """

    def __init__(self, turn: Turn, own: str) -> None:
        self._turn, self._own, config = turn, own, turn.config
        self._accusations = TokenBuckets(config.facts_burst, config.facts_interval)
        """How often a peer may accuse others of having failed. Claims about ourselves count apart: else a peer that has
        accused many others could not be believed about us, and we would not refute it."""
        self._renewals = TokenBuckets(config.facts_burst, config.facts_interval)
        """How often a known peer may publish a new record."""
        self._twins = TokenBuckets(config.own_records_burst, config.own_records_interval)
        """Records of ours that we have not made: each one that we answer is answered."""
        introductions = config.max_known // 2 or config.introductions_burst
        self._introductions = TokenBuckets(introductions, config.introductions_interval)
        """How many peers a neighbour may make known to us. Where we know only a sample of the network, it can replace
        at most half of the sample at once."""

    def of(self, record: Record, is_known: bool, source: str) -> tuple[TokenBuckets, str]:
        """The bucket that rations a new record, and the key in it; "": no ration, as for what a peer says of itself."""
        if record.peer == self._own:
            return self._renewals, ""
        if is_known:
            return self._renewals, record.peer
        return self._introductions, "" if record.peer == source else source

    def may_accuse(self, claim: Claim) -> bool:
        """Whether its accuser may make one more claim now."""
        return self._accusations.has(self._accusation(claim), self._turn.now)

    def accused(self, claim: Claim) -> None:
        """The accuser has made a claim."""
        self._accusations.take(self._accusation(claim), self._turn.now)

    def _accusation(self, claim: Claim) -> tuple[str, bool]:
        return claim.accuser, claim.peer == self._own

    def may_answer_twin(self) -> bool:
        """Whether we may answer one more record of ours that another process has made."""
        return self._twins.try_take(self._own, self._turn.now)

    def expire(self) -> None:
        """Forget peers that have their whole ration again."""
        for buckets in (self._accusations, self._renewals, self._introductions):
            buckets.expire(self._turn.now)
