"""Generators where nothing would iterate over them: as callbacks, and as handlers of direct messages."""

from functools import partial

from twisted.internet.defer import inlineCallbacks
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AskError, AsyncNetwork, InvalidMessage, Network
from twisted_p2p.nodes.tunnels.arguments import read_allow
from twisted_p2p.testing import MemoryNetwork, make_direct
from twisted_p2p.threaded import reply_runners, tunnels


def generate(*_):
    yield


async def generate_async(*_):
    yield


class Generating:
    def __call__(self, *_):
        yield


def decorated(*_):
    return generate()


GENERATORS = generate, generate_async, partial(generate, 1), Generating(), Generating().__call__


class GeneratorTests(SynchronousTestCase):
    def setUp(self):
        self.network = MemoryNetwork()
        self.ann, self.bob = self.network.node(), self.network.node()
        self.network.settle()

    def test_generator_function_is_refused_as_any_callback(self):
        registrations = [self.bob.dictionary("d").on_change, read_allow, tunnels.in_threads]
        for peer in self.bob, Network(), AsyncNetwork():
            registrations += [peer.on_message, peer.on_messages, peer.on_change, peer.on_gap, peer.on_fork]
            registrations += [peer.on_send_failure, peer.validate, partial(peer.subscribe, ">")]
            registrations += [lambda function, peer=peer: peer.subscribe(">", on_gap=function)]
        for register in registrations:
            for function in GENERATORS:
                self.assertRaises(TypeError, register, function)

    def test_send_to_a_generator_function_is_refused(self):
        for function in GENERATORS:
            for concurrency in None, 1:
                self.bob.on_direct(function, concurrency=concurrency)
                error = self.assertRaises(AskError, self.network.result, self.ann.send(self.bob.id, 1))
                self.assertIn("ask_stream", str(error))

    def test_decorator_that_runs_the_generator_is_accepted(self):
        @inlineCallbacks
        def store(message):
            yield stored.append(message.value)

        stored = []
        self.bob.on_direct(store)
        self.bob.on_message(store)
        self.network.result(self.ann.send(self.bob.id, 1))
        self.ann.broadcast(2)
        self.network.settle()
        self.assertEqual(stored, [1, 2])

    def test_generator_that_a_callback_returns_is_logged(self):
        self.bob.on_message(decorated)
        self.bob.subscribe(">", decorated)
        self.bob.dictionary("d").on_change(decorated)
        self.bob.on_message(lambda message: (each for each in ()))
        self.ann.broadcast(1)
        self.ann.dictionary("d")["key"] = 1
        self.network.advance(5)
        self.assertEqual(len(self.flushLoggedErrors(TypeError)), 3)

    def test_callback_may_return_a_generator_that_it_has_run(self):
        def sink():
            while True:
                stored.append((yield))

        def store(message):
            next(generator := sink())
            generator.send(message.value)
            return generator

        stored = []
        self.bob.on_message(store)
        self.bob.subscribe(">", store)
        self.ann.broadcast(1)
        self.network.settle()
        self.assertEqual((stored, self.flushLoggedErrors()), ([1, 1], []))

    def test_generator_that_a_handler_returns_for_a_send_is_logged(self):
        self.bob.on_direct(decorated)
        self.ann.send(self.bob.id, 1).addErrback(lambda failure: failure.trap(AskError))
        self.network.settle()
        self.assertEqual(len(self.flushLoggedErrors(TypeError)), 1)
        for produce in reply_runners.produce_in_thread, reply_runners.produce_in_loop:
            self.assertRaises(TypeError, produce, generate(), make_direct(1, is_question=False))

    def test_generator_that_a_validator_returns_accepts_nothing(self):
        self.ann.validate(decorated)
        self.assertRaises(InvalidMessage, self.ann.broadcast, 1)
