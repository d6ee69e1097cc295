"""Scaled-down runs of the checks in tests/bench/sizes.py, whose defaults are larger."""

from tests.bench.sizes import main
from tests.scale import sized

OPTIONS = sized(["--no-bounds"], [])


def test_newcomer_receives_1000_records_and_streams_within_the_line_limit() -> None:
    assert main([*OPTIONS, "join", "--records", "1000"]) == 0


def test_largest_message_arrives_once_and_one_more_byte_is_rejected() -> None:
    """The error states the limit, and nothing is sent."""
    assert main([*OPTIONS, "message"]) == 0


def test_briefly_suspended_reader_catches_up_without_affecting_other_peers() -> None:
    """The pause is usually too short for failure detection."""
    assert main([*OPTIONS, "stopped-reader", "--seconds", "8", "--rate", "100", "--size", "16384"]) == 0


def test_reader_suspended_until_declared_failed_catches_up() -> None:
    assert main([*OPTIONS, "stopped-reader", "--until-failed", "--rate", "100", "--size", "16384"]) == 0
