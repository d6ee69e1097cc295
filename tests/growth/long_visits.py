"""After clients, senders and shares have come and gone, a peer's memory and calls are what they were before."""

import pytest

from tests.growth.meters import count_calls, retained_bytes
from tests.growth.visits import QUIET_TIME, VISITS, Site
from twisted_p2p.core.trunks import tunnel_table
from twisted_p2p.nodes.pubsub import first_cursors, resumption
from twisted_p2p.store import consumer_records

COUNT = 40
MAX_BYTES = 100
"""The memory that one visit may leave behind, outside the tables below."""
QUICK = {"async_callback", "durable_subscription", "sender", "shared_bytes", "http_events"}
"""The visits for every run of CI. The others run at night."""

BOUNDED = """
    _StreamBuffer.lines _StreamBuffer.numbers _StreamBuffer.seqs ChartSeries._samples TrafficMeter.history
    SentMessages._sent SentMessages._sorted SentMessages._batches EagerPush._sizes
    RequestServer._cache _SeenRequests.last Waves._ended ServiceBalancer._services RepeatFilter._lines
    Screening._met PenaltyTracker._former_links FadeTolerance._least_rtts Shortfalls._notes StreamSources.last_link
    Tombstones.positions Tombstones.epochs GraftTimeout._last_requests PullClient._kept _LinkGroups.name_of
    FileServer._proposals FetchHistory._done TrafficMeter.uploads TrafficMeter.downloads
    MissedChanges._keys DictionaryKeeper._removers StoredHashes._sums SideDatabase._database
"""
"""What keeps its most recent entries, up to a fixed number. An SQLite connection does that with its cursors."""
KEPT = {
    # The stored copy is still served and repaired.
    "closed_dictionary": ["RecordTable.opened", "RecordTable.kept", "StoredHashes._roots", "RepairState.unchecked"],
    # The name is remembered, so that a late write does not bring the dictionary back.
    "removed_dictionary": ["RecordTable._own"],
    # The revision of a path's options shows whether their file has been restored from a backup.
    "shared_folder": ["RestartState.revisions", "SavedState.values", "TargetDisks._known"],
    # The mount point of a target keeps a later fetch from filling the disk below it.
    "fetched_folder": ["TargetDisks._known"],
    # These values are the stored form of the tombstones, and have the same limit.
    "sender": ["SavedState.values"],
}
"""What a visit leaves behind on purpose."""


@pytest.mark.parametrize(
    "name", [*sorted(QUICK), *(pytest.param(name, marks=pytest.mark.nightly) for name in VISITS if name not in QUICK)]
)
def test_memory_and_calls_return_after_visits(name, monkeypatch):
    # The first visits must reach the limits on a run's topics and on the positions of its ended consumers.
    monkeypatch.setattr(first_cursors, "MAX_TOPICS", COUNT // 4)
    monkeypatch.setattr(resumption, "MAX_ENDED", COUNT // 4)
    monkeypatch.setattr(tunnel_table, "MAX_TOTALS", COUNT // 4)
    monkeypatch.setattr(consumer_records, "_MAX_OUTDATED_LINES", 0)
    site = Site()

    def send():
        site.send("news")

    def costs_after_visits(prefix):
        for number in range(COUNT):
            VISITS[name](site, f"{prefix}{number}")
        site.advance(QUIET_TIME)
        calls = min(count_calls(send) for _ in range(5))  # periodic work may fall into one of them
        return calls, retained_bytes(
            [site.server, site.server.shell.core, site.api], BOUNDED.split() + KEPT.get(name, [])
        )

    with site.scratch:
        calls_before, bytes_before = costs_after_visits("a")  # the first visits load code, and create its tables
        calls_after, bytes_after = costs_after_visits("b")
    assert bytes_after.total() - bytes_before.total() < MAX_BYTES * COUNT, (bytes_after - bytes_before).most_common(5)
    assert calls_after <= 1.1 * calls_before
