"""The message log: a peer's bundles and stream positions, on disk or in memory.

The core stores its own state in the log as *named values*: integers that it passes to `IMessageLog.keep`. The keys are
part of the format: list a new one here and in `tests/test_frozen_texts.py`, and never rename one. Words in capitals are
variable parts of a key. A *date* is in ms since 1970. A *time* is by the peer's monotonic clock, which continues across
restarts.

    network NAME
        1: the log belongs to this network.
    begun
        The date of the log's creation; 1 if the log is older than this key.
    founder
        1 if the peer created the network.
    had a key
    had a list
        1 if the network has had a key, and if the peer has enforced a member list as a member. `--open` deletes the
        first.
    private group HASH
        1 for each name that is private in the network.
    unopened
        1 if the first run had neither a key nor `--open`. The peer then lacks consent. `--open` or a join through an
        open peer deletes it.
    introducer PEER
        The rank of a peer from which this one may adopt the founder. The most recent has the highest.
    copied
        1 if the log has found that it is a copy, such as a restored backup. The core deletes it at the start.
    restores
        How often the log was found to be a copy.
    list unchecked
        1 while the check of the member list after a restore has not ended, or a newer list is missing.
    revision HASH
        The revision of a published folder's options, by the hash of its path.
    posts MARK
        An entry number. `since` is the log's end after the last run of a release without posts, `confirmed` the entry
        up to which it has sent their receipts, and `open` the entry before its oldest own post without one.
    quiet HASH SIDE
        A cursor (`SIDE` is "from") and a later entry number ("to"), between which the log had nothing for a topic
        filter.
    spooled
        The serial of the last message that has reached the log from the spool.
    epoch
        The epoch of the peer's own stream.
    unproven
        The first seq of that stream that the peer may still withdraw; 0 once a neighbour has confirmed the earlier
        part.
    member
        1 while the peer is a member, otherwise 0.
    rejoining
        When the long downtime began that has ended a membership, in ms since 1970; 1 if that is unknown.
    returned
    returned member
        The first epoch after a downtime that seems too long, and 1 if a new membership has begun since. Both are
        deleted when a link confirms the clock.
    seen
        The time at which the peer was last up, in seconds.
    dated
    met
        The date of that moment: by the latest wall clock, and by one that a link has confirmed.
    boot
    uptime
        The id of the machine's boot, and the reading of its clock at that moment, in ms.
    anchor PEER
        The rank of a neighbour that the next run contacts first. The most recent has the highest.
    former RECORD
        The date on which a former peer departed. `RECORD` is its record as JSON.
    reached PEER HOST
        The port of a working address.
    banned ORIGIN
        The date on which a sender's ban ends.
    ban-kind ORIGIN
        The cause of that ban: 1 for a validator, 2 for an explicit ban, 0 if unknown.
    ban-pending ORIGIN REASON
        1 while the file `bans` may lack that ban.
    backlog ORIGIN EPOCH
        The first unconfirmed seq of one of the peer's own streams.
    backlog ORIGIN EPOCH START STOP
        The time in seconds until which the log keeps the seqs from `START` to before `STOP`; 0 if no other peer has
        them, although a new peer's baseline is beyond them.
    tracks backlog
        1 if the log records what is unconfirmed. Without it, any of the peer's own bundles may be.
    newest ORIGIN
        The highest epoch that was delivered (`core.broadcast.order`).
    late ORIGIN EPOCH
        The first seq that was delivered late.
    early ORIGIN EPOCH FIRST
        The last seq of a range of bundles that were delivered early.
    ready since
        When a genesis became ready, in ms, until it meets another peer.
    complete since
        A time in ms before which all bundles were sent that the peer's baseline or a gap has skipped.
    replay ORIGIN EPOCH
        The position below which the baseline has marked a stream as replayed.
    first start
    first start date
        The time and the date of the peer's first start, in ms. A reboot deletes the date, and no age marks a bundle
        without it.
    hidden from
        While the peer wants no history: the first entry number from which the application gets no bundle or gap that
        has the flag `replayed`.
    timed since
    timed until
    timed again
        The end of the previous downtime that only the wall clock has measured, and the beginning and the end of the
        latest one, in ms. Reported ages omit them.
    rests ORIGIN EPOCH
        The time since which a stream has been idle, in ms.
    tombstone ORIGIN EPOCH
        The position of a forgotten stream, where it resumes if it is announced again.
    postponed ORIGIN EPOCH END
        When a postponed gap is due, in ms. `END` is the position at which it ends.
    displaced
        The highest epoch among the streams that were evicted because there were too many.
    question NAME
        The serial number of a recent `ask_all` request that was delivered, so that a restart does not repeat it.
"""
