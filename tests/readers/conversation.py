"""The steps of the conversation, and the verdict on its cells."""

import copy
import pickle
from collections import defaultdict

import attrs
import msgspec

from tests.readers.items import Note, inversions, item_of
from tests.readers.table import LARGE, Listener
from twisted_p2p import LAN, Message

CONFIG = attrs.evolve(LAN, gap_patience=1.0)
"""A gap takes a second, and an early message three."""
REPLIES = [(f"question{number}", f"answer{number}") for number in range(3)]


class Conversation:
    """The speakers and listeners of one network or group.

    Attributes:
        ann, bob, eve: The speakers. They are Nodes, so that they can send on several topics in one turn.
        listeners: Those that are present from the first step.
        script: The text and the marks of each item so far, in order.
    """

    def __init__(self, driver, ann, bob, eve):
        self.driver, self.ann, self.bob, self.eve = driver, ann, bob, eve
        self.listeners, self.script, self._questions = [], [], {}
        driver.run(lambda: bob.on_message(lambda each: self._questions.update({item_of(each).text: each}), "questions"))

    @property
    def programs(self):
        """The listeners that use a Python API."""
        return [each for each in self.listeners if isinstance(each, Listener)]

    def say(self, speaker, value, topic="", **options):
        self.driver.run(lambda: speaker.broadcast(value, topic, **options))

    def answer(self, question, text):
        self.driver.require(lambda: question in self._questions, f"Bob lacks {question}")
        self.say(self.bob, Note(text), "answers", after=self._questions[question])

    def expect(self, *texts, marks=()):
        """Add items to the script, and wait until every listener has them, so that all get one order."""
        self.script += [(text, {*marks}) for text in texts]
        for each in self.listeners:
            self.wait_for(each)

    def wait_for(self, listener):
        failure = f"{listener.name} lacks {self.script[-1][0]}, or an earlier item"
        self.driver.require(lambda: listener.received >= len(self.script), failure)

    def play(self, steps):
        for step in steps:
            step(self)

    def judge(self, newcomers=()):
        """Return the name and the differences of each cell. Newcomers have joined after the last step, with history."""
        everyone = [*self.listeners, *newcomers]
        for each in everyone:
            self.wait_for(each)
            each.finish()

        def cells():
            return [cell for each in everyone for cell in each.cells(REPLIES)]

        for _ in range(60):
            is_equal = not any(found for _, found in cells())
            self.driver.pause(1)  # After the last wanted item, this is the time for an unwanted one.
            if is_equal:
                break
        logs = [(f"{each.name}: the log", self._log_differences(each, each in newcomers)) for each in everyone]
        return [*logs, *cells(), *_copy_cells(each for each in everyone if isinstance(each, Listener))]

    def _log_differences(self, listener, is_newcomer):
        got, wanted = [(item.text, {*item.marks}) for item in listener.reference.items], self.script
        found = inversions([text for text, _ in got], REPLIES)
        if is_newcomer:  # A catch-up need not keep the order across senders, and marks no message in doubt.
            got, wanted = (sorted((text, marks & {"early"}) for text, marks in each) for each in (got, wanted))
        return found if got == wanted else [*found, f"has {got}, not {wanted}"]


def report(cells):
    """Describe the cells that differ, or return ""."""
    names = defaultdict(list)
    for name, found in cells:
        if found:
            names["; ".join(found)].append(name)
    return "\n".join("\n    ".join([f"{difference:.2000}", *each]) for difference, each in names.items())


# --- steps


def history(talk):
    """This step precedes the listeners' start."""
    talk.say(talk.ann, Note("old"))
    talk.expect("old", marks={"replayed"})
    talk.driver.pause(2)  # The mark is omitted if the message's age leaves a doubt.


def values(talk):
    talk.say(talk.ann, "plain")
    talk.expect("plain")
    talk.driver.run(lambda: talk.ann.broadcast_all([{"text": f"batch{number}"} for number in range(3)], "data"))
    talk.expect("batch0", "batch1", "batch2")
    for text, value in {"bytes": b"bytes \0", "typed": Note("typed"), "large": Note("large " + "x" * LARGE)}.items():
        talk.say(talk.bob, value, "data")
        talk.expect(text)


def two_topics_in_one_turn(talk):
    """No reader may show the dictionary writes between the messages."""

    def send():
        for number in range(4):
            talk.ann.dictionary("hidden")["key"] = number
            talk.ann.broadcast(Note(f"turn{number}"), ("answers", "questions")[number % 2])

    talk.driver.run(send)
    talk.expect(*[f"turn{number}" for number in range(4)])


def replies(talk):
    for question, answer in REPLIES:
        talk.say(talk.ann, Note(question), "questions")
        talk.expect(question)
        talk.answer(question, answer)
        talk.expect(answer)


def own_messages(talk):
    for each in talk.programs:
        each.driver.run(lambda each=each: each.peer.broadcast(Note(f"own-{each.driver.api}"), "data"))
        talk.expect(f"own-{each.driver.api}")


def answers_from_callbacks(talk):
    """Each listener has the callback of `answer_calls`."""
    for each in talk.programs:
        talk.say(talk.ann, Note(f"call-{each.driver.api}"), "questions")
        talk.expect(f"call-{each.driver.api}", f"here-{each.driver.api}")


def answer_calls(listener):
    """Answer in the first callback, so that the answer could overtake its question on the way to the other readers."""
    api = listener.driver.api

    def answer(message):
        if message.value == {"text": f"call-{api}"}:
            return listener.peer.broadcast(Note(f"here-{api}"), "answers", after=message)
        return None

    async def answer_async(message):
        if sending := answer(message):
            await sending

    listener.driver.run(lambda: listener.peer.on_message(answer_async if api == "AsyncNetwork" else answer))


def early(talk):
    unsent = {f"{'a' * 64}-{talk.programs[0].reference.items[0].epoch}": 2**20 + 1}
    values = ["early-text", b"early-bytes", Note("early")]
    talk.driver.run(lambda: talk.bob.broadcast_all(values, "answers", after=unsent))
    talk.expect("early-text", "early-bytes", "early", marks={"early"})


def ban(talk):
    """A reply to a banned peer is early, and that peer's message becomes a gap when the ban is lifted."""
    for each in talk.programs:
        each.driver.run(lambda each=each: each.peer.ban(talk.eve.id, 3_600))
    talk.driver.pause(0.1)  # The ban begins before the message, by any clock's resolution.
    talk.say(talk.eve, Note("rude"), "questions")
    talk.answer("rude", "retort")
    talk.expect("retort", marks={"early"})
    for each in talk.programs:
        each.driver.run(lambda each=each: each.peer.lift(talk.eve.id))
    talk.driver.pause(0.1)
    talk.say(talk.eve, Note("polite"), "data")
    talk.expect("GAP", "polite")


def end(talk):
    talk.say(talk.ann, Note("end"))
    talk.expect("end")


STEPS = [values, two_topics_in_one_turn, replies, own_messages, answers_from_callbacks, early]
"""The steps that every reader can follow. `ban` needs programs as listeners, and `sockets.py` has those with files."""
EPHEMERAL_STEPS = [step for step in STEPS if step is not answers_from_callbacks]
"""In an ephemeral group no reply waits, so a prompt answer may overtake its question."""


# --- copies

_WAYS_TO_COPY = {
    "oldest pickle": lambda item: pickle.loads(pickle.dumps(item, 2)),  # noqa: S301  # our own pickle
    "newest pickle": lambda item: pickle.loads(pickle.dumps(item, -1)),  # noqa: S301  # our own pickle
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
    "evolve or replace": lambda item: (attrs.evolve if attrs.has(type(item)) else msgspec.structs.replace)(item),
}


def _copy_cells(listeners):
    """Each way to copy each kind of item must keep its fields and marks."""
    kinds = {}
    for thing in (thing for each in listeners for sink in each.sinks.values() for thing in sink.objects):
        traits = [*sorted(item_of(thing).marks), type(thing.value).__name__] if isinstance(thing, Message) else []
        kinds[" ".join([type(thing).__name__, *traits])] = thing

    def state(thing):
        return thing, repr(thing), item_of(thing), getattr(thing, "offset", None), getattr(thing, "reason", None)

    for kind, thing in kinds.items():
        for way, function in _WAYS_TO_COPY.items():
            yield f"{kind}: {way}", [] if state(function(thing)) == state(thing) else ["differs from its original"]
