"""What a reader shows, in one form for all readers, and how that may differ from the log."""

import base64
import dataclasses
from typing import NamedTuple

from twisted_p2p import Gap, Message

MARKS = "replayed", "late", "early", "repeated"


@dataclasses.dataclass
class Note:
    text: str


class Item(NamedTuple):
    """A message or a gap. None stands for a field that the reader lacks."""

    kind: str
    origin: str
    epoch: int
    first: int
    last: int
    value: object = None
    topic: str = ""
    id: str | None = None
    time: float | None = None
    cursor: int | None = None
    offset: int | None = None
    marks: frozenset = frozenset()

    @property
    def text(self):
        """The first word of the value, which names each message of the conversation."""
        if self.kind == "gap":
            return "GAP"
        value = self.value["text"] if isinstance(self.value, dict) else self.value
        return (value.decode() if isinstance(value, bytes) else value).split()[0]

    def covers(self, other):
        is_same_stream = (self.origin, self.epoch) == (other.origin, other.epoch)
        return is_same_stream and self.first <= other.first <= other.last <= self.last


def item_of(thing):
    """Convert a `Message`, a `Gap` or a JSON event. Return None for anything else."""
    if isinstance(thing, Gap):
        return Item("gap", thing.origin, thing.epoch, thing.first, thing.last, cursor=thing.cursor)
    if isinstance(thing, Message):
        value = dataclasses.asdict(thing.value) if isinstance(thing.value, Note) else thing.value
        marks = frozenset(mark for mark in MARKS if getattr(thing, mark))
        head = "message", thing.origin, thing.epoch, thing.seq, thing.seq, value, thing.topic
        return Item(*head, thing.id, thing.time, thing.cursor, getattr(thing, "offset", None), marks)
    event = thing["event"] if isinstance(thing, dict) else None
    if event == "gap":
        return Item("gap", thing["peer"], thing["epoch"], thing["first"], thing["last"], cursor=thing.get("cursor"))
    if event == "message":
        value = base64.b64decode(thing["message"]) if thing.get("binary") else thing["message"]
        head = "message", thing["peer"], thing["epoch"], thing["seq"], thing["seq"], value, thing.get("topic", "")
        marks = frozenset(filter(thing.get, MARKS))
        return Item(*head, thing["id"], thing["time"], thing.get("cursor", 0), None, marks)
    return None


class Sink:
    """Records what one reader shows. The gaps for values of the wrong type are in `mismatches`, and not in `items`."""

    def __init__(self):
        self.items, self.mismatches, self.objects, self.error = [], [], [], None

    def put(self, thing):
        self.objects.append(thing)
        if item := item_of(thing):
            (self.mismatches if getattr(thing, "reason", "") == "mismatched" else self.items).append(item)

    def put_all(self, things):
        for thing in things:
            self.put(thing)

    async def put_async(self, thing):
        self.put(thing)

    def drain(self, iterator):
        try:
            self.put_all(iterator)
        except Exception as error:  # noqa: BLE001  # The cell reports it.
            self.error = error

    async def drain_async(self, iterator):
        try:
            async for thing in iterator:
                self.put(thing)
        except Exception as error:  # noqa: BLE001  # The cell reports it.
            self.error = error


class View(NamedTuple):
    """How a reader differs from `messages(after=0, own=True)`, according to the manual."""

    own: bool = False
    topics: tuple | None = None
    typed: bool = False
    latest: bool = False
    resumed: bool = False
    """It starts after the middle of the conversation."""
    archive: bool = False
    """It has no total order, and neither `cursor` nor `replayed` is reliable."""
    independent: str = ""
    """The field by which items go to independent callbacks. Their order holds only within each."""
    newest: object = None
    """Its queue overflows. This function selects the items that remain, and gaps cover the others."""
    reports_mismatches: str = "never"
    """Whether it gets a gap for each value that is no `Note`: "never", "always", or "if it resumes"."""


def expected(reference, view, peer_id):
    """Return the part of a listener's log that is meant for a reader."""

    def is_selected(item):
        return (view.topics is None or item.topic in view.topics) and (view.own or item.origin != peer_id)

    def fits(item):
        return item.kind == "gap" or not view.typed or isinstance(item.value, dict)

    log = reference[len(reference) // 2 :] if view.resumed else reference
    items = [item for item in log if item.kind == "gap" or is_selected(item)]
    if not view.latest:
        return [*filter(fits, items)]
    newest = {}
    for item in items:  # A topic keeps the place of its first message, of any type. A late message replaces none.
        key = item.topic if item.kind == "message" else item
        if newest.setdefault(key) is None or "late" not in item.marks:
            newest[key] = item if fits(item) else newest[key]
    return [*filter(None, newest.values())]


def mismatch_differences(gaps, reference, view, resumes):
    """Describe how a reader's gaps for values of the wrong type differ from the bundles that have such values."""
    is_reported = view.reports_mismatches == "always" or (resumes and view.reports_mismatches == "if it resumes")
    unfit = [item for item in reference if is_reported and item.kind == "message" and not isinstance(item.value, dict)]
    found = [f"has no gap for {item.text}" for item in unfit if not any(gap.covers(item) for gap in gaps)]
    return found + ["reports a false mismatch" for gap in gaps if not any(map(gap.covers, unfit))]


def differences(got, wanted, view, replies=()):
    """Describe how two lists of items differ. `replies` has the pairs of texts whose order an archive must keep."""
    if view.newest:
        return _overflow_differences(got, wanted, view)
    ours, theirs = ({(item.text, item.origin): item for item in items} for items in (got, wanted))
    found = [f"lacks {key[0]}" for key in theirs if key not in ours]
    found += [f"also has {key[0]}" for key in ours if key not in theirs]
    if len(ours) < len(got):
        found.append("repeats an item")
    for key in filter(ours.__contains__, theirs):
        found += _field_differences(ours[key], theirs[key], view, got)
    for lane in {_lane_of(item, view) for item in wanted}:
        order = [key for key, item in ours.items() if key in theirs and _lane_of(item, view) == lane]
        if order != [key for key, item in theirs.items() if key in ours and _lane_of(item, view) == lane]:
            found.append("has the order " + " ".join(text for text, _ in order))
    if view.archive:
        found += inversions([item.text for item in got], replies)
    return found


def inversions(texts, replies):
    """Describe each reply that precedes its question."""
    pairs = [(question, reply) for question, reply in replies if question in texts and reply in texts]
    return [f"has {reply} before {question}" for question, reply in pairs if texts.index(reply) < texts.index(question)]


def _lane_of(item, view):
    if view.independent:
        return item.kind, getattr(item, view.independent)
    return (item.origin, item.epoch) if view.archive else ()


def _field_differences(ours, theirs, view, got):
    if view.archive:
        # An archive can put a late message in its place.
        is_late = any(each.origin == ours.origin and each.epoch > ours.epoch for each in got[: got.index(ours)])
        unreliable = {"replayed"} if is_late else {"replayed", "late"}
        ours, theirs = (each._replace(cursor=None, marks=each.marks - unreliable) for each in (ours, theirs))
    return [
        f"{ours.text} has {field} {a!r:.50}, not {b!r:.50}"
        for field, a, b in zip(Item._fields, ours, theirs, strict=True)
        if a != b and None not in (a, b)
    ]


def _overflow_differences(got, wanted, view):
    """The newest messages remain. Each other item has a gap, which for a dropped message precedes all messages."""
    kept, shown = ([item for item in items if item.kind == "message"] for items in (view.newest(wanted), got))
    found = differences(shown, kept, View())
    if view.newest(wanted) == wanted:
        found.append("has not overflowed")
    leading = got[: got.index(shown[0])] if shown else got
    for item in (item for item in wanted if item not in kept):
        if not any(gap.kind == "gap" and gap.covers(item) for gap in (got if item.kind == "gap" else leading)):
            found.append(f"has no gap for {item.text}")
    return found
