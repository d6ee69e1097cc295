"""Subclasses of `datetime` in typed fields, such as those of pandas and freezegun."""

import dataclasses
import datetime
from importlib.util import find_spec
from typing import Any
from unittest import mock, skipUnless

from tests.nodes.codec.test_typed import WHEN, ValueTestCase, model, sent
from twisted_p2p import NotJSON
from twisted_p2p.nodes.codec.typed import restore


class Timestamp(datetime.datetime):
    pass


class NotATime(datetime.datetime):
    """Like `pandas.NaT`, it does not equal itself."""

    __hash__ = datetime.datetime.__hash__

    def __eq__(self, other: object) -> bool:
        return False


class RepeatedHour(datetime.tzinfo):
    """A zone at the end of daylight saving time."""

    def utcoffset(self, when):
        return datetime.timedelta(hours=2 - when.fold) if when else None


@dataclasses.dataclass
class Reading:
    at: datetime.datetime


STAMP = Timestamp(2026, 1, 2, 3, 4, 5, 6, datetime.UTC)


class SubclassTests(ValueTestCase):
    def test_subclass_arrives_as_a_datetime(self) -> None:
        restored = restore(sent(Reading(STAMP)), Reading).at
        self.assertEqual((restored, type(restored)), (WHEN, datetime.datetime))

    def test_nanoseconds_are_refused(self) -> None:
        stamp = Timestamp.fromisoformat(WHEN.isoformat())
        stamp.nanosecond = 0
        self.assertEqual(sent(Reading(stamp)), sent(Reading(WHEN)))
        stamp.nanosecond = 1
        self.assertIn("floor", str(self.assertRaises(NotJSON, sent, Reading(stamp))))

    def test_naive_value_and_both_offsets_of_a_repeated_hour_are_kept(self) -> None:
        for zone, fold, offset in (None, 0, ""), (RepeatedHour(), 0, "+02:00"), (RepeatedHour(), 1, "+01:00"):
            at = Timestamp(2020, 10, 25, 2, 30, tzinfo=zone, fold=fold)
            self.assertEqual(sent(Reading(at)), {"at": f"2020-10-25T02:30:00{offset}"})

    def test_subclass_is_sent_while_it_replaces_the_class_as_under_freezegun(self) -> None:
        expected = sent(Reading(WHEN))
        with mock.patch("twisted_p2p.nodes.codec.records.datetime", mock.Mock(datetime=Timestamp, date=datetime.date)):
            self.assertEqual(sent(Reading(STAMP)), expected)

    @skipUnless(find_spec("pydantic"), "pydantic is not installed; it is part of the dev extra.")
    def test_pydantic_field_accepts_a_subclass(self) -> None:
        kind = model({"at": datetime.datetime})
        self.assertEqual(restore(sent(kind(at=STAMP)), kind).at, WHEN)

    def test_missing_time_is_refused_with_the_name_of_its_field(self) -> None:
        self.assert_refused(Reading(NotATime(1, 1, 1)), "Reading.at")

    def test_subclass_is_refused_where_the_receiver_could_not_restore_it(self) -> None:
        untyped = dataclasses.make_dataclass("Untyped", [("at", Any)])
        for value in STAMP, {"at": STAMP}, untyped(STAMP):
            self.assertRaises(NotJSON, sent, value)
