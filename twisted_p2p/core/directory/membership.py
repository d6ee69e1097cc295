"""The directory: signed facts about peers, merged in any order to the same state.

Of each peer there is its own record and, perhaps, a claim that it failed. Their order is total: a higher incarnation
wins; at equal incarnation left > failed > alive; then the signatures' text. Only the peer itself raises its
incarnation, which is how it refutes (SWIM, DSN 2002, section 4.2).
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator

import attrs
import msgspec

from twisted_p2p.core import wire
from twisted_p2p.core.actions import Changed, Kind
from twisted_p2p.core.directory.digest import BucketDigest, bucket_of
from twisted_p2p.core.directory.entry import ALIVE, FAILED, LEFT, Fact, PeerEntry, claim_order, record_order
from twisted_p2p.core.directory.rations import Rations
from twisted_p2p.core.directory.standing import OPEN, Standing, more_of, standing_of
from twisted_p2p.core.directory.whereabouts import Whereabouts
from twisted_p2p.core.groups import is_public, is_this_machine
from twisted_p2p.core.interfaces import ISigner, IVerifier
from twisted_p2p.core.turn import Turn
from twisted_p2p.core.wire import Claim, Record

_encode = msgspec.json.encode
_decode_record = msgspec.json.Decoder(Record).decode
_decode_claim = msgspec.json.Decoder(Claim).decode


@attrs.define(eq=False, repr=False)
class Membership:
    """All facts, our own record among them."""

    turn: Turn
    network: str
    signer: ISigner
    verifier: IVerifier
    is_kept: Callable[[str], bool] = lambda peer: False
    """Whether a peer must stay in a sample: our neighbours do."""
    on_twin: Callable[[], None] = lambda: None
    """There is a record of ours that we have not made: another process has our key."""
    on_diverse: Callable[[], None] = lambda: None
    """All peers that we knew were in one address range, and now there is one in another range."""
    entries: dict[str, PeerEntry] = attrs.field(factory=dict)
    changed: dict[str, None] = attrs.field(factory=dict)
    """Peers whose entries have changed, and are to be written to the log."""
    digest: BucketDigest[str] = attrs.field(init=False)
    own: Record = attrs.field(init=False)
    """What we say of ourselves; in the directory only once we have joined."""
    standing: Standing = OPEN
    """How we are reached, as our record says."""
    about: str = ""
    """What our application says of itself, as it stands in `more`."""
    _home: str = ""
    """Our own address, once we have said it."""
    _news: list[Fact] = attrs.field(factory=list)
    where: Whereabouts = attrs.field(init=False)
    """Where all other living peers are."""
    _departed: dict[str, None] = attrs.field(factory=dict)
    """All others that have left or failed, in the order in which we heard of it."""
    former_accusers: dict[str, PeerEntry] = attrs.field(factory=dict)
    """Expired entries of peers whose claims we still hold, which happens if clocks differ. Another peer accepts a claim
    only together with its accuser's record."""
    _rations: Rations = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.digest = BucketDigest(self._text)
        self.where = Whereabouts(self.signer.peer, self.turn.rng)
        self._rations = Rations(self.turn, self.signer.peer)

    def _text(self, peer: str) -> str:
        entry = self.entries[peer]
        return f"{peer} {entry.record.sig} {entry.claim.sig if entry.claim else ''}"

    # --- reading

    @property
    def is_sample(self) -> bool:
        """Whether these are only some of the network's peers."""
        return bool(self.turn.config.max_known)

    def others(self, status: str = ALIVE) -> Iterator[Record]:
        """Records of all other peers of this status."""
        for peer, entry in self.entries.items():
            if peer != self.signer.peer and entry.status == status:
                yield entry.record

    @property
    def living(self) -> int:
        """How many others are alive."""
        return self.where.living

    def is_local(self, host: str) -> bool:
        """Whether this is our own machine, or one that shares our address, since it is behind the same router."""
        return is_this_machine(host) or host == self._home

    def departed(self) -> list[Record]:
        """Records of all that have left or failed."""
        return [self.entries[peer].record for peer in self._departed]

    def is_ahead(self, time: int) -> bool:
        """Whether a time, in ms since 1970, is so far ahead of our clock that one of the two must be wrong."""
        return time > (self.turn.date + self.turn.config.clock_ahead) * 1000

    def is_alive(self, peer: str) -> bool:
        """Whether the directory believes in this peer."""
        entry = self.entries.get(peer)
        return entry is not None and entry.status == ALIVE

    def has_failed(self, peer: str) -> bool:
        """Whether the directory holds that this peer has failed."""
        entry = self.entries.get(peer)
        return entry is not None and entry.status == FAILED

    # --- what is kept for a later life

    def take_changed(self) -> dict[str, None]:
        """Peers whose entries have changed since this was last called."""
        changed, self.changed = self.changed, {}
        return changed

    def kept(self, peer: str) -> tuple[bytes, bytes | None, float] | None:
        """What the log is to have of a peer; None: nothing."""
        entry = self.entries.get(peer)
        if entry is None:
            return None
        claim = None if entry.claim is None else _encode(entry.claim)
        return _encode(entry.record), claim, entry.since

    def restore(self, peers: Iterable[tuple[bytes, bytes | None, float]]) -> int:
        """Continue from what was kept; our own last incarnation, or 0. The application is told of the living peers.

        Where that is more than a sample may hold now, some are forgotten, the departed first.
        """
        incarnation = 0
        for record, claim, since in peers:
            entry = PeerEntry(_decode_record(record), None if claim is None else _decode_claim(claim), since)
            if entry.record.peer == self.signer.peer:
                incarnation, self.standing = entry.record.incarnation, standing_of(entry.record.more)
            elif not self.is_ahead(entry.record.incarnation):
                self._store(entry)
        self.changed.clear()
        if self.is_sample:
            spare = [*self._departed, *(record.peer for record in self.where.anybody())]
            for peer in spare[: max(0, len(self.entries) - self.turn.config.max_known)]:
                self._forget(peer)
        for entry in self.entries.values():
            self._tell(None, entry)
        return incarnation

    def give_up(self, peers: Iterable[tuple[bytes, bytes | None, float]]) -> tuple[int, dict[str, tuple[str, int]]]:
        """Forget all that was kept; our own last incarnation, or 0, and the addresses of the peers that were alive."""
        incarnation, addresses = 0, dict[str, tuple[str, int]]()
        for kept, claim, _ in peers:
            record = _decode_record(kept)
            self.changed[record.peer] = None
            if record.peer == self.signer.peer:
                incarnation = record.incarnation
            elif claim is None and record.state != LEFT:
                addresses[record.peer] = record.ip_addr, record.port
        return incarnation, addresses

    # --- our own record

    def introduce(self, host: str, port: int, state: str = ALIVE, above: int = 0) -> None:
        """Make and sign a record of ourselves; its incarnation is the time in ms, or more to exceed `above`.

        One that nobody would believe, since our clock was far ahead when we made it, need not be exceeded.
        """
        self._home, self.where.home = host, host if is_public(host) else self.standing.at
        peer, incarnation, more = self.signer.peer, int(self.turn.date * 1000), self._more
        if not self.is_ahead(above):
            incarnation = max(incarnation, above + 1)
        sig = self.signer.sign(wire.record_bytes(self.network, peer, incarnation, state, host, port, more))
        self.own = Record(peer, incarnation, "left" if state == LEFT else "alive", host, port, sig, more)
        if peer in self.entries:
            self.enter()

    @property
    def _more(self) -> str:
        return "&".join(filter(None, (more_of(self.standing), self.about)))

    def describe(self, about: str) -> None:
        """What our application says of itself from now on; the next record has it, or `say_about` makes one."""
        self.about = about

    def say_about(self) -> bool:
        """Say what our application says of itself; whether that is something else by now."""
        is_news = self.own.more != self._more and self.own.state != LEFT
        if is_news:
            self.introduce(self.own.ip_addr, self.own.port, above=self.own.incarnation)
        return is_news

    def stand(self, standing: Standing, address: tuple[str, int]) -> None:
        """Say from now on how we are reached, and where."""
        if self.own.state != LEFT:
            self.standing = standing
            self.introduce(*address, above=self.own.incarnation)

    def renew(self) -> None:
        """Our clock was set: if our record was made while it was far ahead, nobody believes it, so make it again."""
        if self.is_ahead(self.own.incarnation):
            self.introduce(self.own.ip_addr, self.own.port, self.own.state)

    def enter(self) -> None:
        """Enter the directory, and tell everybody."""
        self._store(PeerEntry(self.own))
        self._news.append(self.own)

    def withdraw(self) -> None:
        """Leave the directory, since we are about to join another network."""
        if self.signer.peer in self.entries:
            self._forget(self.signer.peer)
        self._news = [fact for fact in self._news if fact.peer != self.signer.peer]

    def leave(self) -> None:
        """Say that we have left."""
        self.introduce(self.own.ip_addr, self.own.port, LEFT, above=self.own.incarnation)

    def begin_incarnation(self) -> None:
        """Say what we have said already, in a new record."""
        own = self.own
        self.introduce(own.ip_addr, own.port, own.state, above=own.incarnation)

    def _refute(self, incarnation: int) -> None:
        """The network believes something else about us, at `incarnation`: say how it is, at a higher one."""
        self.turn.counts["refuted"] += 1
        own = self.own
        self.introduce(own.ip_addr, own.port, own.state, above=max(incarnation, own.incarnation))

    # --- merging

    def take_news(self) -> list[Fact]:
        """Facts that changed the directory since this was last called: they are to be flooded on."""
        news, self._news = self._news, []
        return news

    def merge(self, records: Iterable[Record] = (), claims: Iterable[Claim] = (), source: str = "") -> bool:
        """Take in facts; False if a signature was bad. A fact that is not news is not even checked.

        A claim about an incarnation that we have not seen is not taken, since nobody could refute the invention of a
        high one; anti-entropy brings it again. In a sample, where the accused would not hear of it, only our own count.

        Args:
            source: the peer that answers for introducing unknown ones; "": none, there is no bound.
        """
        claimed, newest = dict[str, Claim](), dict[str, Record]()
        for claim in claims:
            if self.is_sample and claim.accuser != self.signer.peer:
                continue
            claimed[claim.peer] = max(claimed.get(claim.peer, claim), claim, key=claim_order)
        for record in records:
            newest[record.peer] = max(newest.get(record.peer, record), record, key=record_order)
        for peer in dict.fromkeys((*newest, *claimed)):
            held = self.entries.get(peer)
            said = newest.get(peer) or (held.record if held is not None else None)
            if said is not None and not self._merge_pair(said, claimed.get(peer), newest, source):
                return False
            if peer not in claimed:
                self._replace_future_claim(peer)
        return True

    def _replace_future_claim(self, peer: str) -> None:
        """Sign a new claim if the stored one is dated too far ahead for other peers to accept it.

        Call this only when another peer lacks the claim: otherwise the local clock may be the wrong one. Other peers
        may never detect the failure themselves, because only its relays monitor a peer behind NAT.
        """
        entry = self.entries.get(peer)
        if entry is not None and entry.claim is not None and self.is_ahead(entry.claim.time):
            self.accuse(peer)

    def _merge_pair(self, record: Record, claim: Claim | None, beside: Container[str], source: str) -> bool:
        now, entry = self.turn.now, self.entries.get(record.peer)
        buckets, key = self._rations.of(record, entry is not None, source)
        if entry is not None and self._stands(entry.record, record):
            record = entry.record
        elif self.is_ahead(record.incarnation):
            self.turn.counts["records_from_the_future"] += 1
            if entry is None:
                return True
            record = entry.record
        elif key and not buckets.has(key, now):
            self.turn.counts["records_over_rate"] += 1
            if entry is None:
                return True
            record = entry.record
        elif not self.verifier.verify(record.peer, record.signed_bytes(self.network), record.sig):
            if not self._is_disputed(record, record.peer, source):
                return False
            if key:
                buckets.take(key, now)
            return True
        if claim is not None and not self._is_news(claim, record, entry, beside):
            claim = None
        if claim is not None and not self.verifier.verify(claim.accuser, claim.signed_bytes(self.network), claim.sig):
            if not self._is_disputed(claim, claim.accuser, source):
                return False
            self._rations.accused(claim)
            claim = None
        if claim is not None and entry is not None:
            self._rations.accused(claim)
        if record.peer == self.signer.peer:
            self._merge_own(record, claim)
        elif entry is None or claim is not None or record is not entry.record:
            is_new = entry is None or record is not entry.record
            if self._admit(entry, record, claim) and is_new and key:
                buckets.take(key, now)
        return True

    def _is_disputed(self, fact: Record | Claim, signer: str, source: str) -> bool:
        """Whether a bad signature is good by laxer rules: then the fact came in good faith, and is just no news."""
        if signer == source or not self.verifier.is_disputed(signer, fact.signed_bytes(self.network), fact.sig):
            return False
        self.turn.counts["facts_disputed"] += 1
        return True

    def _stands(self, held: Record, record: Record) -> bool:
        """Whether the record that we have of a peer is to be kept, and not replaced by this other one.

        What we took while our own clock was far ahead is what nobody else believes, nor its peer by now.
        """
        if self.is_ahead(held.incarnation) and not self.is_ahead(record.incarnation):
            return False
        return record_order(record) <= record_order(held)

    def _merge_own(self, record: Record, claim: Claim | None) -> None:
        """Answer a checked fact about ourselves. Answers to records that say we are alive elsewhere are rationed."""
        is_made_by_twin = record_order(record) > record_order(self.own)
        if is_made_by_twin:
            self.on_twin()
        elif claim is None:
            return
        if claim is None and record.state != LEFT and not self._rations.may_answer_twin():
            self.turn.counts["own_records_over_rate"] += 1
            return
        self._refute(record.incarnation)

    def _is_news(self, claim: Claim, record: Record, entry: PeerEntry | None, beside: Container[str]) -> bool:
        """Whether the claim, its signature aside, would stand. `beside`: peers whose records came with it.

        That a peer has failed which we have not known alive changes nothing for anybody, and is not rationed.
        """
        if claim.incarnation != record.incarnation or record.state == LEFT:
            return False
        if self.is_ahead(claim.time):
            # A later newcomer would not admit its peer, and directories would differ for as long as it is remembered.
            self.turn.counts["claims_from_the_future"] += 1
            return False
        if claim.accuser not in self.entries and claim.accuser not in beside:
            self.turn.counts["claim_by_unknown"] += 1
            return False
        held = entry.claim if entry is not None and entry.record is record else None
        # Nobody else believes a claim that we took, or made, while our clock was far ahead.
        if held is not None and claim_order(claim) <= claim_order(held) and not self.is_ahead(held.time):
            return False
        if entry is not None and not self._rations.may_accuse(claim):
            self.turn.counts["claims_over_rate"] += 1
            return False
        return True

    def _admit(self, entry: PeerEntry | None, record: Record, claim: Claim | None) -> bool:
        """Take a fact in, if there is room; whether it counts against the ration, which it does also without room."""
        now, config = self.turn.now, self.turn.config
        new = PeerEntry(record, claim)
        if claim is None and entry is not None and entry.record.incarnation == record.incarnation:
            new.claim = entry.claim if record.state != LEFT else None
        said = new.said - self.turn.ahead
        is_ahead = said > now + config.departed_keep
        # No member hears so late of a departure: the clock of the peer that said so was wrong.
        is_behind = said < now - config.departed_keep - 2 * config.retention_age
        new.since = now if is_ahead or is_behind else said
        if self.is_sample and standing_of(record.more).is_hidden and not self.is_kept(record.peer):
            # We need a sample to find neighbours in it, and nobody can dial this peer.
            self.turn.counts["hidden_left_out"] += 1
            if entry is not None:
                self._forget(record.peer)
                self.turn.tell(Changed(Kind.FORGOTTEN, record.peer))
            return True
        if entry is None:
            if new.status != ALIVE and (is_ahead or said < now - config.departed_keep):
                return False
            others = len(self.entries) - (self.signer.peer in self.entries)
            if others >= (config.max_known or config.max_peers - 1) and not self._make_room(new):
                self.turn.counts["directory_full"] += 1
                return True
        if not self.is_sample:
            self._news += [record] if entry is None or entry.record is not record else []
            self._news += [claim] if claim is not None else []
        was_diverse = self.where.ranges.is_diverse
        self._store(new)
        self._tell(entry, new)
        if self.where.ranges.is_diverse and not was_diverse:
            self.on_diverse()
        return True

    def _make_room(self, entry: PeerEntry) -> bool:
        """Forget a departed peer to make room for a living one, the eldest first; without any, a living one."""
        if entry.status != ALIVE:
            return False
        if self._departed:
            self._forget(next(iter(self._departed)))
            return True
        gone = self._spare() if self.is_sample else self.where.last(entry.record)
        if gone is None:
            return False
        self._forget(gone)
        self.turn.tell(Changed(Kind.FORGOTTEN, gone))
        return True

    def _spare(self) -> str | None:
        """The peer that leaves a full sample: one of an address range that has more than half of it, or else any.

        In several ranges up to a quarter of the sample is kept that was tried.
        """
        config, rng, where = self.turn.config, self.turn.rng, self.where
        anybody = (record.peer for record in where.anybody())
        if not (config.active_drawn and where.ranges.is_diverse):
            return next((peer for peer in anybody if not self.is_kept(peer)), None)
        crowd = where.ranges.crowd(config.max_known // 2)
        pool = rng.sample(crowd, len(crowd)) if crowd else anybody
        spare = [peer for peer in pool if not self.is_kept(peer)]
        is_full = len(where.tried) > config.max_known // 4
        new = spare if is_full else [peer for peer in spare if peer not in where.tried]
        return next(iter(new or spare), None)

    def _tell(self, old: PeerEntry | None, new: PeerEntry) -> None:
        """Tell the application what changed for it."""
        record = new.record
        before, after = old.status if old else None, new.status
        moved = old is not None and (old.record.ip_addr, old.record.port) != (record.ip_addr, record.port)
        if after == ALIVE:
            if before != ALIVE or moved:
                self.turn.tell(Changed(Kind.JOINED, record.peer, record.ip_addr, record.port))
        elif before == ALIVE:
            self.turn.tell(Changed(Kind.LEFT if after == LEFT else Kind.FAILED, record.peer))

    def _store(self, entry: PeerEntry) -> None:
        peer = entry.record.peer
        self.changed[peer] = None
        self.where.discard(peer)
        held = self.entries.get(peer)
        if held is None or entry.status != ALIVE or held.record.ip_addr != entry.record.ip_addr:
            self.where.moved(peer)
        self.entries[peer] = entry
        self.digest.touch(bucket_of(peer), peer)
        if peer == self.signer.peer:
            return
        if entry.status == ALIVE:
            self._departed.pop(peer, None)
            self.where.add(entry.record)
        else:
            self._departed[peer] = None

    def _forget(self, peer: str) -> None:
        self.changed[peer] = None
        self.where.discard(peer)
        self.where.moved(peer)
        del self.entries[peer]
        self._departed.pop(peer, None)
        self.digest.drop(bucket_of(peer), peer)

    def acquit(self, peer: str) -> None:
        """A peer that we hold to have failed is there. In a sample the claim was our own: nobody else refutes it."""
        entry = self.entries.get(peer)
        if self.is_sample and entry is not None and entry.claim is not None:
            self._store(PeerEntry(entry.record))
            self._tell(entry, self.entries[peer])

    def accuse(self, peer: str) -> None:
        """Claim that this peer, at the incarnation that we know, has failed."""
        incarnation, time = self.entries[peer].record.incarnation, int(self.turn.date * 1000)
        accuser = self.signer.peer
        sig = self.signer.sign(wire.claim_bytes(self.network, peer, incarnation, accuser, time))
        self.merge(claims=[Claim(peer, incarnation, accuser, time, sig)])

    def expire(self) -> dict[str, float]:
        """Forget peers that departed long ago; which, and when that was due.

        It is now for those of which a newcomer would think so already: it does not admit them, and directories would
        differ. They departed by a clock that was behind, or ours has been set since.
        """
        now, keep, gone = self.turn.now, self.turn.config.departed_keep, dict[str, float]()
        for peer in self._departed:
            entry = self.entries[peer]
            due, said = entry.since + keep, entry.said - self.turn.ahead
            if due < now or said < entry.since - keep:
                gone[peer] = min(due, now)
        dropped = self.former_accusers | {peer: self.entries[peer] for peer in gone}
        for peer in gone:
            self._forget(peer)
        claims = (self.entries[peer].claim for peer in self._departed) if dropped else ()
        accusers = (claim.accuser for claim in claims if claim is not None and claim.accuser not in self.entries)
        self.former_accusers = {peer: dropped[peer] for peer in accusers if peer in dropped}
        self._rations.expire()
        return gone
