"""Tests for the start of the Socket.IO managers."""

import asyncio
import itertools
from importlib.util import find_spec
from types import SimpleNamespace
from unittest import skipUnless

from tests.contrib.fakes import KEY, AdapterTestCase, in_loop, settled
from twisted_p2p import CannotListen

if find_spec("socketio"):
    from twisted_p2p.contrib import socketio

PAUSES = [1, 2, 4, 8, 16, 32, 60, 60]
QUIET = SimpleNamespace(info=lambda *_: None, error=lambda *_: None)


@skipUnless(find_spec("socketio"), "python-socketio is not installed; it is part of the dev extra.")
class ManagerTests(AdapterTestCase):
    def is_accepted(self, mode: str, patched: tuple[str, ...]) -> bool:
        patcher = SimpleNamespace(is_monkey_patched=patched.__contains__, is_module_patched=patched.__contains__)
        self.patch(socketio, "importlib", SimpleNamespace(import_module=lambda _: patcher))
        manager = socketio.PeerManager(key=KEY, write_only=True, logger=QUIET)
        manager.server = SimpleNamespace(async_mode=mode)
        try:
            manager.initialize()
        except RuntimeError:
            return False
        return True

    def test_green_threads_need_both_patches(self) -> None:
        self.assertTrue(self.is_accepted("threading", ()))
        for mode, threads in ("eventlet", "thread"), ("gevent", "threading"), ("gevent_uwsgi", "threading"):
            for patched in itertools.product(("socket", ""), (threads, "")):
                self.assertEqual(self.is_accepted(mode, patched), all(patched))

    def test_failed_start_is_retried_with_a_limited_backoff(self) -> None:
        def sleep(seconds: float) -> None:
            pauses.append(seconds)
            if not self.start_errors:
                manager._publish("event")

        manager, pauses = socketio.PeerManager(key=KEY, logger=QUIET), []
        self.start_errors += [CannotListen("The port is in use.")] * len(PAUSES)
        self.patch(socketio, "time", SimpleNamespace(sleep=sleep))
        self.assertEqual((next(manager._listen()), pauses), ('"event"', PAUSES))

    @in_loop
    async def test_asyncio_manager_retries_likewise_and_then_waits_for_an_event(self) -> None:
        async def sleep(seconds: float) -> None:
            pauses.append(seconds)

        manager, pauses = socketio.AsyncPeerManager(key=KEY, logger=QUIET), []
        self.start_errors += [CannotListen("The port is in use.")] * len(PAUSES)
        self.patch(socketio, "asyncio", SimpleNamespace(**{**vars(asyncio), "sleep": sleep}))
        listening = await settled(anext(manager._listen()))
        self.assertEqual((listening.done(), pauses), (False, PAUSES))
        await manager._publish("event")
        self.assertEqual(await listening, '"event"')
