"""A cancelled `AsyncNetwork.start` leaves no peer behind, and stops no peer that the program wants to keep."""

import asyncio
import threading
from unittest import mock

import pytest

from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, wait_until
from twisted_p2p import AsyncNetwork
from twisted_p2p.threaded.lifecycle import ThreadedPeer


async def cancel_start(peer, is_repeated=True):
    """Cancel a start: once, or in each turn of the loop until it has ended, as a cancel scope of AnyIO does."""
    cancelled, start = threading.Event(), ThreadedPeer.start

    def start_once_cancelled(*arguments):
        """Without this wait, the thread could finish the start before the task can be cancelled."""
        cancelled.wait(TIMEOUT)
        start(*arguments)

    with mock.patch.object(ThreadedPeer, "start", start_once_cancelled):
        task = asyncio.create_task(peer.start())
        await asyncio.sleep(0)
        task.cancel()
        cancelled.set()
        while is_repeated and task.cancel():
            await asyncio.sleep(0)
        with pytest.raises(asyncio.CancelledError):
            await task


def wait_for_background_calls():
    wait_until(lambda: all(each.name != "p2p call" for each in threading.enumerate()), "the end of the start and stop")


def is_running(peer):
    return bool(peer.nodes_in_network)


def test_peer_stops_and_frees_its_directory_even_if_the_loop_ends_at_once(tmp_path):
    peer = AsyncNetwork(config=PATIENT, data_dir=tmp_path)
    asyncio.run(cancel_start(peer))
    wait_for_background_calls()
    assert not is_running(peer)

    async def start_another():
        async with AsyncNetwork(config=PATIENT, data_dir=tmp_path) as other:
            assert is_running(other)

    asyncio.run(start_another())


def test_next_start_succeeds_and_its_peer_keeps_running(tmp_path):
    async def main():
        peer = AsyncNetwork(config=PATIENT, data_dir=tmp_path)
        for _ in range(2):
            await cancel_start(peer)
        async with peer:
            wait_for_background_calls()
            assert is_running(peer)

    asyncio.run(main())


@pytest.mark.parametrize("is_repeated", [False, True])
def test_cancelled_start_of_a_running_peer_leaves_it_running(is_repeated):
    async def main():
        async with AsyncNetwork(config=PATIENT) as peer:
            await cancel_start(peer, is_repeated)
            wait_for_background_calls()
            assert is_running(peer)

    asyncio.run(main())


def test_start_outside_asyncio_raises_and_starts_nothing():
    """Trio drives the coroutine in this way."""
    peer = AsyncNetwork(config=PATIENT)
    with pytest.raises(RuntimeError, match="no running event loop"):
        peer.start().send(None)
    wait_for_background_calls()
    assert not is_running(peer)
