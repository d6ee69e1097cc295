"""No operation of `rows.py` grows faster than its limit."""

import pytest

from tests.growth.rows import ROWS, followed

QUICK = {
    "removed_coroutines",
    "reader_close",
    "durable_close",
    "share_bytes",
    "subscription_message",
    "handlers",
    "validated_message",
    "retired_return",
}
"""The rows for every run of CI. The others run at night."""


@pytest.mark.parametrize(
    "name", [*sorted(QUICK), *(pytest.param(name, marks=pytest.mark.nightly) for name in ROWS if name not in QUICK)]
)
def test_calls_at_ten_times_the_size_stay_within_the_limit(name):
    small, large = ROWS[name].measure()
    assert large <= ROWS[name].limit * small, ROWS[name].title


@pytest.mark.nightly
@pytest.mark.parametrize(("followers", "busy_bytes"), [(8, 2_000), (20, 2_000), (8, 2**21)])
def test_busy_file_at_most_quadruples_the_traffic_of_followers(followers, busy_bytes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run_busy, run_healthy = followed(followers, busy_bytes), followed(followers, 0)
    assert run_busy() <= 4 * run_healthy()
