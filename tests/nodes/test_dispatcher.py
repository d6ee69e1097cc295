"""Holding messages until their callback is added."""

from typing import Any

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.fakenode import A, message
from tests.logs import logged, texts
from twisted_p2p.core.actions import Gap
from twisted_p2p.nodes.callbacks import CallbackRegistry
from twisted_p2p.nodes.codec.messages import Message, as_early
from twisted_p2p.nodes.pubsub.calls import Callback
from twisted_p2p.nodes.pubsub.dispatcher import Dispatcher
from twisted_p2p.nodes.pubsub.startup_buffer import MAX_HELD, MAX_HELD_BYTES


class DispatcherTests(SynchronousTestCase):
    """Each held event is delivered once, in order."""

    def setUp(self) -> None:
        self.callbacks = CallbackRegistry()
        self.during_delay: Any = lambda: None
        self.dispatcher = Dispatcher(
            self.callbacks,
            lambda callback, event: callback.function(event),
            is_holding=True,
            sleep=lambda _: self.during_delay(),
        )

    def dispatch(self, event: Any) -> None:
        self.dispatcher.consume([event] if isinstance(event, Message) else event)

    def listen(self, topic: str | None = None) -> list[Any]:
        values: list[Any] = []
        self.callbacks.add(Message, Callback(lambda message: values.append(message.value), topic))
        return values

    def test_held_messages_precede_new_ones(self) -> None:
        """A later callback does not get them again."""
        self.dispatch(message(1))
        first = self.listen()
        self.dispatch(message(2))
        second = self.listen()
        self.dispatch(message(3))
        self.assertEqual((first, second), ([1, 2, 3], [3]))

    def test_callback_that_is_added_during_a_batch_gets_its_rest(self) -> None:
        later: list[list[Any]] = []
        self.callbacks.add(Message, Callback(lambda message: message.value == 1 and later.append(self.listen())))
        self.dispatcher.end_setup()
        self.dispatcher.replay()
        self.dispatcher.consume([message(1), message(2), message(3)])
        self.assertEqual(later, [[2, 3]])

    def test_only_callback_gets_only_its_topic_from_a_batch(self) -> None:
        values = self.listen("a")
        self.dispatcher.end_setup()
        self.dispatcher.replay()
        self.dispatcher.consume([msgspec.structs.replace(message(each), topic=each) for each in "ab"])
        self.assertEqual(values, ["a"])

    def test_only_callback_gets_no_message_of_a_batch_that_a_later_validator_rejects(self) -> None:
        values, validators, newest = self.listen(), self.callbacks.subscriptions.validators, iter([0, 2])
        self.dispatcher.end_setup()
        self.dispatcher.replay()
        validators.begin_run(lambda: next(newest))
        validators.add(lambda message: message.value == 2, None)
        self.dispatcher.consume([msgspec.structs.replace(message(each), cursor=each) for each in (1, 2)])
        self.assertEqual(values, [2])

    def test_batch_is_held_if_its_only_callback_wants_another_topic(self) -> None:
        other = self.listen("other")
        self.dispatcher.consume([message(1), message(2)])
        values = self.listen()
        self.dispatcher.replay()
        self.assertEqual((other, values), ([], [1, 2]))

    def test_early_message_is_held_and_delivered_like_any_other(self) -> None:
        self.dispatch(as_early(message(1)))
        values = self.listen()
        self.dispatcher.end_setup()
        self.dispatch(as_early(message(2)))
        self.assertEqual(values, [1, 2])

    def test_callbacks_added_together_all_get_held_messages(self) -> None:
        """The first `on_message` call does not take the messages away from the next line of the program."""
        self.dispatch(message(1))
        received = [self.listen()]
        self.during_delay = lambda: received.append(self.listen())
        self.dispatcher.replay()
        self.assertEqual(received, [[1], [1]])

    def test_other_topics_and_gaps_stay_held(self) -> None:
        """They wait for a callback that wants them."""
        gap, gaps = Gap(A, 1, 1, 1), list[Gap]()
        for event in (gap, *(msgspec.structs.replace(message(topic), topic=topic) for topic in "ab")):
            self.dispatch(event)
        first = self.listen("a")
        self.dispatcher.replay()
        second = self.listen("b")
        self.callbacks.add(Gap, Callback(gaps.append))
        self.dispatcher.replay()
        self.assertEqual((first, second, gaps), (["a"], ["b"], [gap]))

    def test_callback_after_setup_gets_only_new_messages(self) -> None:
        """Held messages are discarded at the end of the setup."""
        self.dispatch(message(1))
        self.dispatcher.end_setup()
        self.dispatch(message(2))
        values = self.listen()
        self.dispatch(message(3))
        self.assertEqual(values, [3])

    def test_messages_after_remove_callback_are_not_held(self) -> None:
        """A late reply to one request does not reach the temporary callback of the next request."""
        first: list[Message] = []
        self.callbacks.add(Message, Callback(first.append))
        self.dispatch(message("reply 1"))
        self.callbacks.remove(first.append)
        self.dispatch(message("late reply 1"))
        second = self.listen()
        self.dispatch(message("reply 2"))
        self.assertEqual(second, ["reply 2"])

    def test_overflow_is_reported_when_a_callback_is_added(self) -> None:
        """A program without callbacks gets no warning."""
        log = logged(self)
        for number in range(MAX_HELD + 3):
            self.dispatch(message(number))
        self.assertEqual(log, [])
        values = self.listen()
        self.dispatcher.replay()
        self.assertEqual(values, [*range(MAX_HELD)])
        self.listen()
        self.dispatcher.replay()
        [warning] = texts(log)
        self.assertIn("3 messages arrived before on_message", warning)

    def test_large_messages_are_limited_by_size(self) -> None:
        """The buffer takes no more once it has `MAX_HELD_BYTES`."""
        for _ in range(5):
            self.dispatch(message("x" * (MAX_HELD_BYTES // 2)))
        values = self.listen()
        self.dispatcher.replay()
        self.assertEqual(len(values), 2)
