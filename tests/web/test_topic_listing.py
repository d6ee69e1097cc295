"""Tests for selecting the current announcement of a file name."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.nodes.files.result_types import parse_file_descriptor
from twisted_p2p.web.topic_listing import AnnouncementIndex


def current(*announcements: tuple[str, float, str, str]) -> dict[str, str]:
    """Index announcements of (origin, time, name, a digit of the id), and return the current digit by name."""
    index = AnnouncementIndex("ann")
    for origin, time, name, digit in announcements:
        value = {"file": digit * 64, "name": name}
        index.add(Message(value, time, origin, 1, 1, "0" * 64, 0, 1, False, "docs"), parse_file_descriptor(value))
    return {entry["name"]: entry["file"][0] for entry in index.current_versions()}


class AnnouncementIndexTests(SynchronousTestCase):
    """Ordering and grouping."""

    def test_origins_are_ordered_by_time_in_any_log_order(self) -> None:
        """Peers that received two streams in a different order agree."""
        older, newer = ("bob", 1.0, "report", "1"), ("ann", 2.0, "report", "2")
        self.assertEqual([current(older, newer), current(newer, older)], [{"report": "2"}] * 2)

    def test_one_origin_is_ordered_by_the_log(self) -> None:
        """Setting a clock back does not revive an old version."""
        self.assertEqual(current(("ann", 9.0, "report", "1"), ("ann", 2.0, "report", "2")), {"report": "2"})

    def test_names_with_one_target_path_are_one_file(self) -> None:
        """Two versions never compete for one path."""
        self.assertEqual(current(("ann", 1.0, "old/report", "1"), ("ann", 2.0, "report", "2")), {"report": "2"})

    def test_nameless_file_is_listed_unless_it_also_has_a_name(self) -> None:
        """Announcing only the id of a named file makes no second copy."""
        self.assertEqual(current(("ann", 1.0, "report", "1"), ("bob", 2.0, "", "1")), {"report": "1"})
        self.assertEqual(current(("bob", 2.0, "", "1")), {"": "1"})

    def test_overlong_name_is_cut_to_its_end(self) -> None:
        """A peer cannot make other peers normalise a huge name."""
        (name,) = current(("bob", 1.0, "x" * 200_000 + "/report", "1"))
        self.assertEqual((len(name), name[-7:]), (1_024, "/report"))


def files(*announcements: tuple[str, float, str, object]) -> str:
    """Index (origin, time, a digit of the id, the digits that it replaces), and return the newest and its namesakes."""
    index = AnnouncementIndex("ann")
    for origin, time, digit, replaces in announcements:
        named = [each * 64 for each in replaces] if isinstance(replaces, str) else replaces
        value = {"file": digit * 64, "name": "report", "replaces": named}
        index.add(Message(value, time, origin, 1, 1, "0" * 64, 0, 1, False, "docs"), parse_file_descriptor(value))
    (entry,) = index.current_versions()
    return "".join(each["file"][0] for each in (entry, *entry.get("namesakes", ())))


class NamesakeTests(SynchronousTestCase):
    """Which files with one name are versions."""

    def test_replaced_file_is_dropped_in_any_log_order(self) -> None:
        draft, edit = ("ann", 1.0, "1", ""), ("bob", 2.0, "2", "1")
        self.assertEqual([files(draft, edit), files(edit, draft)], ["2", "2"])

    def test_file_that_is_restored_after_an_edit_is_current_again(self) -> None:
        history = ("ann", 1.0, "1", ""), ("ann", 2.0, "2", "1"), ("ann", 2.0, "1", "2")
        self.assertEqual(files(*history, ("bob", 4.0, "3", "")), "31")

    def test_plain_descriptor_replaces_only_the_files_of_its_sender(self) -> None:
        self.assertEqual(files(("bob", 1.0, "1", None), ("ann", 2.0, "2", None), ("ann", 3.0, "3", None)), "31")

    def test_invalid_ids_replace_nothing(self) -> None:
        self.assertEqual(files(("bob", 1.0, "1", ""), ("ann", 2.0, "2", [[], {}, 1])), "21")
