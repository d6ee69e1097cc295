"""Every reader of every API shows the same conversation, on real sockets. `tests/readers` has the table."""

import asyncio
import contextlib
import os
import re
import signal
import sys
import threading
import time

import pytest

from tests.live.processes import TIMEOUT, Peers, wait_until
from tests.readers.conversation import CONFIG
from twisted_p2p import AsyncNetwork, Gap, Network
from twisted_p2p.core.actions import offset_after
from twisted_p2p.core.wire import MESSAGES_MAX
from twisted_p2p.nodes.listener_queue import QUEUED_MAX


@pytest.mark.parametrize("part", ["network", "private", "ephemeral"])
def test_no_reader_differs_from_the_log(peers: Peers, part: str) -> None:
    program = peers.process(sys.executable, "-m", "tests.readers.sockets", part)
    try:
        code = program.wait_end(10 * TIMEOUT)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(program.popen.pid, signal.SIGKILL)  # the commands that it has started
    assert code == 0, program.stdout + program.stderr[-5000:]
    assert re.fullmatch(r"\s*0 of \d{3,} cells differ\.\s*", program.stdout)


class StuckListener:
    """Callbacks that wait in their first message, until `overflow` has filled their queue."""

    def __init__(self):
        self.messages, self.gaps, self._may_continue = [], [], threading.Event()

    def receive(self, message):
        self.messages.append(message)
        self._may_continue.wait(TIMEOUT)

    async def receive_async(self, message):
        self.messages.append(message)
        if not self._may_continue.is_set():
            await asyncio.to_thread(self._may_continue.wait, TIMEOUT)

    def overflow(self, address):
        with Network(config=CONFIG) as sender:
            sender.join_network(*address, timeout=TIMEOUT)

            def send_early(value, unknown_peer):
                unsent = {f"{unknown_peer * 64}-{int(time.time() * 1000)}": offset_after(1)}
                assert sender.who_has(sender.broadcast(value, after=unsent), timeout=TIMEOUT).complete

            send_early("before", "a")
            wait_until(lambda: self.messages, "the first message")
            sender.broadcast_all([0] * (QUEUED_MAX + 3 * MESSAGES_MAX))  # The callbacks have taken a batch.
            sender.when_written()  # A bundle is marked as a whole.
            send_early("during", "b")
            self._may_continue.set()
            wait_until(lambda: self.gaps, "the gap")
            send_early("after", "c")
            wait_until(lambda: self.messages[-1].value == "after", "the last message")

    def assert_each_bundle_is_shown_or_in_a_gap(self):
        shown = [each.seq for each in self.messages]
        missed = {seq for gap in self.gaps for seq in range(gap.first, gap.last + 1)}
        assert shown == sorted(shown) and {*shown} | missed == {*range(1, shown[-1] + 1)}
        assert all(each.early == isinstance(each.value, str) for each in self.messages)


def test_overflowing_queue_of_blocking_callbacks_shows_each_early_message_or_its_gap() -> None:
    listener = StuckListener()
    with Network(config=CONFIG) as peer:
        peer.on_message(listener.receive)
        peer.on_gap(listener.gaps.append)
        listener.overflow(peer.address)
    listener.assert_each_bundle_is_shown_or_in_a_gap()


def test_overflowing_queue_of_asyncio_callbacks_shows_each_early_message_or_its_gap() -> None:
    async def listen():
        async with AsyncNetwork(config=CONFIG) as peer:
            peer.on_message(listener.receive_async)
            peer.on_gap(listener.gaps.append)
            await asyncio.to_thread(listener.overflow, peer.address)

    listener = StuckListener()
    asyncio.run(listen())
    listener.assert_each_bundle_is_shown_or_in_a_gap()


def test_cursor_of_an_earlier_run_without_a_data_directory_gets_a_gap_and_skips_nothing() -> None:
    cursor = 0
    for values, expected_gaps in (range(3), 0), (range(3, 9), 1):
        with Network(genesis=True) as peer:
            for value in values:
                peer.broadcast(value)
                peer.when_written()
            items = [*peer.messages(after=cursor, own=True, timeout=0)]
        assert [type(each) for each in items[:expected_gaps]] == [Gap] * expected_gaps
        assert [each.value for each in items[expected_gaps:]] == [*values]
        cursor = items[-1].cursor
