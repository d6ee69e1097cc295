"""Tests for resolving host names in dedicated threads."""

import queue
import socket
import threading
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.core.actions import Reason
from twisted_p2p.net.dialer import _failure_reason
from twisted_p2p.net.resolver import LOOKUP_TIMEOUT, MAX_CONCURRENT_LOOKUPS, Resolver, addresses_of

WAIT = 30.0


class Reactor(MemoryReactorClock):
    """A reactor that runs calls from other threads only when the test asks it to."""

    def __init__(self) -> None:
        super().__init__()
        self.handed_over: queue.Queue[Callable[[], object]] = queue.Queue()

    def callFromThread(self, function: Callable[..., object], *arguments: Any) -> None:  # type: ignore[override]
        self.handed_over.put(lambda: function(*arguments))

    def make_call(self) -> None:
        """Run the next call from another thread."""
        self.handed_over.get(timeout=WAIT)()


class ResolverTests(SynchronousTestCase):
    """`Resolver`, with a DNS server that may not respond."""

    def setUp(self) -> None:
        """Create a resolver whose lookups block until the test provides a result."""
        self.reactor = Reactor()
        self.asked: queue.Queue[str] = queue.Queue()
        self.answers: dict[str, queue.Queue[list[str] | OSError]] = {}
        self.resolver = Resolver(self.reactor, self.look_up)
        self.addCleanup(self.end_all)

    def look_up(self, name: str) -> list[str]:
        """Block in the resolver's thread until the test provides a result."""
        self.asked.put(name)
        answer = self.answers[name].get(timeout=WAIT)
        if isinstance(answer, OSError):
            raise answer
        return answer

    def end_all(self) -> None:
        """Unblock all threads, so that none outlives its test."""
        self.resolver.stop()
        for answers in self.answers.values():
            answers.put([])

    def ask(self, name: str) -> Deferred[list[str]]:
        """Start resolving a name."""
        self.answers.setdefault(name, queue.Queue())
        return self.resolver.addresses(name)

    def test_concurrent_requests_for_a_name_share_one_lookup(self) -> None:
        waiting = [self.ask("peers") for _ in range(3)]
        self.assertEqual(self.asked.get(timeout=WAIT), "peers")
        self.answers["peers"].put(["10.0.0.1", "10.0.0.2"])
        self.reactor.make_call()
        self.assertEqual([self.successResultOf(found) for found in waiting], [["10.0.0.1", "10.0.0.2"]] * 3)
        self.assertTrue(self.asked.empty())
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_lookup_error_is_passed_on_and_not_cached(self) -> None:
        for _ in range(2):
            found = self.ask("nowhere")
            self.answers["nowhere"].put(socket.gaierror(socket.EAI_NONAME, "no"))
            self.reactor.make_call()
            self.assertEqual(self.failureResultOf(found, socket.gaierror).value.errno, socket.EAI_NONAME)

    def test_lookups_beyond_the_thread_limit_are_queued(self) -> None:
        before = threading.active_count()
        names = [f"name{number}" for number in range(MAX_CONCURRENT_LOOKUPS + 5)]
        waiting = [self.ask(name) for name in names]
        begun = {self.asked.get(timeout=WAIT) for _ in range(MAX_CONCURRENT_LOOKUPS)}
        self.assertEqual(begun, {*names[:MAX_CONCURRENT_LOOKUPS]})
        self.assertEqual(threading.active_count(), before + MAX_CONCURRENT_LOOKUPS)
        for name in names:
            self.answers[name].put([name])
        for _ in names:
            self.reactor.make_call()
        self.assertEqual([self.successResultOf(found) for found in waiting], [[name] for name in names])

    def test_hanging_lookup_times_out_and_a_retry_shares_its_thread(self) -> None:
        found = self.ask("peers")
        self.assertEqual(self.asked.get(timeout=WAIT), "peers")
        self.reactor.advance(LOOKUP_TIMEOUT)
        self.failureResultOf(found, TimeoutError)
        again = self.ask("peers")
        self.answers["peers"].put(["10.0.0.1"])
        self.reactor.make_call()
        self.assertEqual(self.successResultOf(again), ["10.0.0.1"])
        self.assertTrue(self.asked.empty())

    def test_lookup_fails_at_once_if_no_thread_can_start_and_works_later(self) -> None:
        refuses = [True] * (MAX_CONCURRENT_LOOKUPS + 1)

        def start(work: Callable[[], None]) -> None:
            if refuses:
                refuses.pop()
                raise RuntimeError("can't start new thread")
            work()

        resolver = Resolver(self.reactor, lambda name: ["10.0.0.1"], start)
        for _ in range(MAX_CONCURRENT_LOOKUPS + 1):
            self.assertEqual(_failure_reason(self.failureResultOf(resolver.addresses("peers"))), Reason.NO_RESOURCES)
        found = resolver.addresses("peers")
        self.reactor.make_call()
        self.assertEqual(self.successResultOf(found), ["10.0.0.1"])
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_finished_threads_do_not_count_towards_the_limit(self) -> None:
        resolver = Resolver(self.reactor, lambda name: [name], lambda work: work())
        for _ in range(MAX_CONCURRENT_LOOKUPS + 1):
            found = resolver.addresses("peers")
            self.reactor.handed_over.get_nowait()()
            self.assertEqual(self.successResultOf(found), ["peers"])

    def test_running_thread_takes_over_if_another_cannot_start(self) -> None:
        started: list[Callable[[], None]] = []

        def start(work: Callable[[], None]) -> None:
            if started:
                raise RuntimeError("can't start new thread")
            started.append(work)

        resolver = Resolver(self.reactor, lambda name: [name], start)
        waiting = [resolver.addresses(name) for name in ("one", "two")]
        started[0]()
        for _ in waiting:
            self.reactor.make_call()
        self.assertEqual([self.successResultOf(found) for found in waiting], [["one"], ["two"]])

    def test_unexpected_exception_is_passed_on_and_the_name_can_be_resolved_again(self) -> None:

        def look_up(name: str) -> list[str]:
            if raises:
                raise raises.pop()
            return [name]

        raises: list[Exception] = [MemoryError()]
        resolver = Resolver(self.reactor, look_up, lambda work: work())
        found = resolver.addresses("peers")
        self.reactor.make_call()
        self.failureResultOf(found, MemoryError)
        again = resolver.addresses("peers")
        self.reactor.make_call()
        self.assertEqual(self.successResultOf(again), ["peers"])

    def test_callback_that_cancels_another_waiter_does_not_affect_the_rest(self) -> None:
        first, second, third = (self.ask("peers") for _ in range(3))
        first.addCallback(lambda _: second.cancel())
        self.answers["peers"].put(["10.0.0.1"])
        self.reactor.make_call()
        self.failureResultOf(second, CancelledError)
        self.assertEqual(self.successResultOf(third), ["10.0.0.1"])

    def test_stop_does_not_wait_for_running_lookups_and_drops_their_results(self) -> None:
        found, late = self.ask("peers"), self.ask("late")
        threads = [thread for thread in threading.enumerate() if thread.name == "p2p names"]
        self.assertTrue(threads and all(thread.daemon for thread in threads))
        self.asked.get(timeout=WAIT)
        self.resolver.stop()
        for name in ("peers", "late"):
            self.answers[name].put(["10.0.0.1"])
        for thread in threads:
            thread.join(WAIT)
        self.assertTrue(self.reactor.handed_over.empty())
        self.assertNoResult(found)
        self.assertNoResult(late)

    def test_link_local_address_keeps_its_zone(self) -> None:
        found = [("fe80::1", 0, 0, 3), ("fe80::2%eth0", 0, 0, 3), ("2001:db8::7", 0, 0, 0), ("192.0.2.7", 0)]
        self.patch(socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", address) for address in found])
        self.assertEqual(addresses_of("peer.example"), ["fe80::1%3", "fe80::2%eth0", "2001:db8::7", "192.0.2.7"])

    def test_system_resolver_returns_each_address_once(self) -> None:
        self.assertIn("127.0.0.1", addresses_of("127.0.0.1"))
        found = addresses_of("localhost")
        self.assertEqual(len(found), len({*found}))
