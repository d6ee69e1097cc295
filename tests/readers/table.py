"""The table of the Python readers, and a peer that has all of them."""

from typing import NamedTuple

from tests.readers.items import Note, Sink, View, differences, expected, mismatch_differences

TOPICS = "", "questions", "answers", "data"
TALK = "questions", "answers"
LARGE = 200_000
"""The size of the conversation's one large message."""
ASYNCIO, NODE = ("AsyncNetwork",), ("Node",)

FIRST, JOINED, LAST = "before the start", "after the join", "after the conversation"
OWN, TYPED, OWN_TYPED = View(own=True), View(typed=True), View(own=True, typed=True)
ALWAYS, IF_IT_RESUMES = {"reports_mismatches": "always"}, {"reports_mismatches": "if it resumes"}
ARCHIVE = View(own=True, archive=True)


class Middle(NamedTuple):
    """The place at which resumed readers start."""

    cursor: int
    offsets: dict


class Reader(NamedTuple):
    name: str
    start: object
    """Gets the peer, the sink and the `Middle`. Returns the iterator, if the reader has one."""
    view: View = View()
    created: str = FIRST
    is_read_last: bool = False
    """Whether its messages wait in its queue until the conversation is over."""
    apis: tuple = ("Network", *ASYNCIO, *NODE)
    start_with_disk: object = None
    """Replaces `start` for a peer that has a data directory."""


def on_message(callback="put", topics=(None,), **options):
    def start(peer, sink, middle):
        for topic in topics:
            peer.on_message(getattr(sink, callback), topic, **options)
        peer.on_gap(sink.put)

    return start


def on_messages(peer, sink, middle):
    peer.on_messages(sink.put_all)
    peer.on_gap(sink.put)


def subscribe(callback=None, pattern=">", resumed=False, **options):
    def start(peer, sink, middle):
        more = {"after": middle.cursor} if resumed else {}
        subscription = peer.subscribe(pattern, callback and getattr(sink, callback), on_gap=sink.put, **options, **more)
        return None if callback else subscription

    return start


def messages(resumed=False, **options):
    return lambda peer, sink, middle: peer.messages(after=middle.cursor if resumed else 0, **options)


def all_messages(resumed=False, **options):
    return lambda peer, sink, middle: peer.all_messages(**options, **{"after": middle.offsets} if resumed else {})


def overflowing(name, newest, **options):
    """With a data directory, only `resume=False` drops messages. Without one, it would skip the start-up buffer."""
    lossy = subscribe(resume=False, **options)
    return Reader(name, subscribe(**options), View(newest=newest), is_read_last=True, start_with_disk=lossy)


def after_the_large_one(items):
    return items[[item.text for item in items].index("large") + 1 :]


READERS = [
    Reader("on_message", on_message()),
    Reader("on_message own", on_message(own=True), OWN),
    Reader("on_message typed", on_message(type=Note), TYPED),
    Reader("on_message per topic", on_message(topics=TOPICS)),
    Reader("on_message per topic own", on_message(topics=TOPICS, own=True), OWN),
    Reader("on_message async", on_message("put_async"), apis=ASYNCIO),
    Reader("on_message async own typed", on_message("put_async", own=True, type=Note), OWN_TYPED, apis=ASYNCIO),
    Reader("on_message async per topic", on_message("put_async", TOPICS), apis=ASYNCIO),
    Reader("on_message async", on_message("put_async"), View(independent="kind"), apis=NODE),
    Reader(
        "on_message async own typed",
        on_message("put_async", own=True, type=Note),
        OWN_TYPED._replace(independent="kind"),
        apis=NODE,
    ),
    Reader("on_message async per topic", on_message("put_async", TOPICS), View(independent="topic"), apis=NODE),
    Reader("on_messages", on_messages),
    Reader("subscribe callback", subscribe("put")),
    Reader("subscribe async callback", subscribe("put_async"), apis=ASYNCIO + NODE),
    Reader("subscribe callback own", subscribe("put", own=True), OWN),
    Reader("subscribe callback two topics", subscribe("put", [*TALK]), View(topics=TALK)),
    Reader("subscribe iterator", subscribe()),
    Reader("subscribe iterator, read last", subscribe(own=True), OWN, is_read_last=True),
    Reader("subscribe typed", subscribe(type=Note), TYPED._replace(**IF_IT_RESUMES)),
    Reader("subscribe latest", subscribe(latest=True), View(latest=True), is_read_last=True),
    Reader("subscribe latest typed", subscribe(latest=True, type=Note), TYPED._replace(latest=True), is_read_last=True),
    overflowing("subscribe max_messages=1", lambda items: items[-1:], max_messages=1),
    overflowing("subscribe max_messages=12", lambda items: items[-12:], max_messages=12),
    overflowing("subscribe max_bytes", after_the_large_one, max_bytes=LARGE // 2),
    Reader("subscribe after=0 callback", subscribe("put", after=0)),
    Reader("subscribe after=0 async callback", subscribe("put_async", after=0), apis=ASYNCIO + NODE),
    Reader("subscribe after=0 own typed", subscribe(after=0, own=True, type=Note), OWN_TYPED._replace(**ALWAYS)),
    Reader("subscribe after=cursor", subscribe(resumed=True), View(resumed=True), LAST),
    Reader("messages(after=0)", messages(), View(), JOINED),
    Reader("messages(topic=...)", messages(topic=TALK), View(topics=TALK), JOINED),
    Reader("messages(after=0), last", messages(own=True), OWN, LAST),
    Reader("messages(after=cursor)", messages(resumed=True), View(resumed=True), LAST),
]
ARCHIVE_READERS = [
    Reader("all_messages()", all_messages(own=True), ARCHIVE, JOINED),
    Reader("all_messages(after={})", all_messages(own=True, after={}), ARCHIVE, JOINED),
    Reader("all_messages(), last", all_messages(), View(archive=True), LAST),
    Reader("all_messages(after={}), last", all_messages(own=True, after={}), ARCHIVE, LAST),
    Reader("all_messages(after=offsets)", all_messages(resumed=True, own=True), ARCHIVE._replace(resumed=True), LAST),
]
EPHEMERAL_READERS = [reader for reader in READERS if reader.created != LAST]
"""An ephemeral group's log has lost the conversation by its end."""


class Listener:
    """One peer or group, with the readers of its API.

    Attributes:
        reference: What its log has, with which the readers are compared.
        resumes: Whether it has a data directory.
    """

    def __init__(self, name, driver, peer, readers, resumes=False):
        self.name, self.driver, self.peer, self.resumes = name, driver, peer, resumes
        self.reference, self.sinks = Sink(), {each: Sink() for each in readers if driver.api in each.apis}
        self._unread = []

    @property
    def received(self):
        """The number of items that have arrived."""
        return len(self.reference.items)

    def read_reference(self):
        self.driver.run(lambda: self.driver.read(self.reference, self.peer.messages(after=0, own=True)))

    def create_readers(self, moment, middle=None):
        def create():
            for reader, sink in self.sinks.items():
                start = (self.resumes and reader.start_with_disk) or reader.start
                if reader.created == moment and (iterator := start(self.peer, sink, middle)) is not None:
                    if reader.is_read_last:
                        self._unread.append((sink, iterator))
                    else:
                        self.driver.read(sink, iterator)

        self.driver.run(create)

    def finish(self):
        """Start the readers that come after the conversation."""
        half = self.reference.objects[: len(self.reference.objects) // 2]
        self.create_readers(LAST, Middle(half[-1].cursor, {each.stream: each.offset for each in half}))
        self.driver.run(lambda: [self.driver.read(*each) for each in self._unread])

    def cells(self, replies):
        for reader, sink in self.sinks.items():
            wanted = expected(self.reference.items, reader.view, self.peer.id)
            found = differences([*sink.items], wanted, reader.view, replies)
            # A peer's `on_gap` callbacks get the gaps of all its callbacks, of which some have a type.
            view = reader.view._replace(**IF_IT_RESUMES) if reader.name.startswith("on_message") else reader.view
            found += mismatch_differences([*sink.mismatches], self.reference.items, view, self.resumes)
            yield f"{self.name}: {reader.name}", found + ([f"raised {sink.error!r}"] if sink.error else [])
