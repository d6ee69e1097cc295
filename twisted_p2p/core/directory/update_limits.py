"""Rate-limits each peer's changes to the directory, because every change is flooded to all peers."""

from twisted_p2p.core.token_buckets import TokenBuckets
from twisted_p2p.core.turn_context import TurnContext
from twisted_p2p.core.wire import Claim, Record


class DirectoryRateLimits:
    """The rate limits for membership updates. Anti-entropy delivers a genuine update again after it was dropped.

    Args:
        own: The local peer id.
    """

    def __init__(self, turn: TurnContext, own: str) -> None:
        self._turn, self._own, config = turn, own, turn.config
        self._accusations = TokenBuckets(config.facts_burst, config.facts_interval)
        """Limits each peer's failure claims.

        Claims about the local peer have a separate bucket. Otherwise we would ignore, and so fail to refute, a claim by
        a peer that has accused many other peers.
        """
        self._renewals = TokenBuckets(config.facts_burst, config.facts_interval)
        """Limits the new records of each known peer."""
        self._refutations = TokenBuckets(config.own_records_burst, config.own_records_interval)
        """Limits refutations of a duplicate identity, which responds to each with another record."""
        introductions = config.max_known // 2 or config.introductions_burst
        self._introductions = TokenBuckets(introductions, config.introductions_interval)
        """Limits the peers that one neighbour may introduce. It can replace at most half of a sample at once."""

    def bucket_for(self, record: Record, is_known: bool, source: str) -> tuple[TokenBuckets, str]:
        """Return the buckets and the key that limit a new record. The key is "" if no limit applies."""
        if record.peer == self._own:
            return self._renewals, ""
        if is_known:
            return self._renewals, record.peer
        return self._introductions, "" if record.peer == source else source

    def may_accuse(self, claim: Claim) -> bool:
        """Return whether the claim's accuser is within its rate limit."""
        return self._accusations.has(self._accusation(claim), self._turn.now)

    def charge_claim(self, claim: Claim) -> None:
        """Charge a claim to its accuser."""
        self._accusations.take(self._accusation(claim), self._turn.now)

    def _accusation(self, claim: Claim) -> tuple[str, bool]:
        return claim.accuser, claim.peer == self._own

    def may_refute_duplicate(self) -> bool:
        """Take a token for refuting a duplicate identity's record, and return whether one was available."""
        return self._refutations.try_take(self._own, self._turn.now)

    def expire(self) -> None:
        """Drop the state of peers whose allowance has fully recovered."""
        for buckets in (self._accusations, self._renewals, self._introductions):
            buckets.expire(self._turn.now)
