"""Subscriptions on real sockets, and the camera example."""

import asyncio
import queue
import re
import signal
import sys
import threading
from pathlib import Path

import pytest

from tests.live.manual.live_examples import example
from tests.live.patient import PATIENT
from tests.live.processes import TIMEOUT, Peers, Process
from tests.live.together import together
from twisted_p2p import AskError, AsyncNetwork, Message, Network

BURST = 10


def shown(viewer: Process) -> list[int]:
    return [*map(int, re.findall(r"^cam\.front: frame (\d+), 20000 bytes$", viewer.stdout, re.MULTILINE))]


def test_slow_viewer_of_the_camera_example_is_never_more_than_two_frames_behind(peers: Peers) -> None:
    """Once a frame has arrived, the viewer shows it after at most one other, which it had taken already.

    The distance is counted in frames, from the moment of arrival, so the speed of the machine does not matter.
    """
    with Network(network="camera") as peer:
        camera = peer.group("video", ephemeral=True)
        viewer = example(peers, "camera", "watch", f"127.0.0.1:{peer.port}", name="viewer")
        viewer.wait_output("Watching")
        camera.join_network(timeout=TIMEOUT)
        (other,) = viewer.wait_for(lambda: camera.peers, "the camera to know the viewer")
        for newest in range(BURST, 4 * BURST, BURST):
            for number in range(newest - BURST + 1, newest + 1):
                sent = camera.broadcast(number.to_bytes(4, "big") + bytes(20_000), topic="cam.front")
            assert other.id in camera.who_has(sent, timeout=TIMEOUT).has
            with pytest.raises(AskError):  # the response comes from a later turn than the one that queued the frame
                camera.ask(other.id, None, timeout=TIMEOUT)
            before = len(shown(viewer))
            viewer.wait_for(lambda newest=newest: newest in shown(viewer), "the newest frame")
            assert newest in shown(viewer)[: before + 2]

        sender = example(peers, "camera", "send", f"127.0.0.1:{peer.port}", name="camera")
        before = len(shown(viewer))
        viewer.wait_for(lambda: len(shown(viewer)) >= before + 3, "frames from the example's camera")
        numbers = shown(viewer)[before:]
        assert numbers == sorted({*numbers})
        assert sender.stderr == viewer.stderr == ""


def test_blocked_subscriber_and_callback_delay_no_other_subscription() -> None:
    release, alarms, own = threading.Event(), queue.SimpleQueue[str](), queue.SimpleQueue[str]()
    with together(2) as (sender, receiver):
        try:
            receiver.subscribe("cam.*", lambda _: release.wait())
            receiver.on_message(lambda _: release.wait())
            receiver.subscribe("alarm", lambda message: alarms.put(message.value), type=str)
            sender.on_message(lambda message: own.put(message.value), topic="alarm", own=True)
            with sender.subscribe(">", own=True, timeout=TIMEOUT) as echo:
                ids = [sender.broadcast(b"frame", "cam.front"), sender.broadcast("fire", "alarm")]
                assert [next(echo).id, next(echo).id] == ids
            assert alarms.get(timeout=TIMEOUT) == own.get(timeout=TIMEOUT) == "fire"
        finally:
            release.set()


def test_asyncio_subscriber_can_await_another_subscription() -> None:
    async def main() -> None:
        async with AsyncNetwork(config=PATIENT) as alice, AsyncNetwork(config=PATIENT) as bob:
            answers, pairs = bob.subscribe("answer"), asyncio.Queue[tuple[str, str]]()

            async def on_question(question: Message[str]) -> None:
                pairs.put_nowait((question.value, (await anext(answers)).value))

            bob.subscribe("question", on_question, type=str)
            await bob.join_network("127.0.0.1", alice.port)
            await alice.broadcast("why", "question")
            await alice.broadcast("because", "answer")
            assert await asyncio.wait_for(pairs.get(), TIMEOUT) == ("why", "because")

    asyncio.run(main())


def test_ctrl_c_ends_a_waiting_iteration_and_its_worker_threads(peers: Peers) -> None:
    program = """
import signal, threading
from twisted_p2p import Network
signal.signal(signal.SIGINT, signal.default_int_handler)
with Network() as peer:
    peer.subscribe(">", print)
    threading.Thread(target=list, args=[peer.subscribe(">")]).start()
    messages = peer.subscribe(">")
    print("waiting", flush=True)
    list(messages)
"""
    process = peers.process(sys.executable, "-c", program, name="subscriber")
    process.wait_output("waiting")
    process.stop(signal.SIGINT)
    assert process.stderr.count("Traceback") == 1
    assert process.stderr.endswith("KeyboardInterrupt\n")


def test_durable_subscriptions_lose_nothing_across_restarts_however_slow(tmp_path: Path) -> None:
    values: list[int] = []
    cursors: list[int] = []
    stopped = threading.Event()
    peer = Network(data_dir=tmp_path, config=PATIENT)

    def handle(message: Message) -> None:
        values.append(message.value)
        cursors.append(message.cursor)
        if message.value == 10:
            peer.stop()
            stopped.set()

    async def resume(cursor: int) -> tuple[list[int], list[int]]:
        called: list[int] = []
        async with AsyncNetwork(data_dir=tmp_path, config=PATIENT) as again:
            again.subscribe("n.*", lambda each: asyncio.sleep(0, called.append(each.value)), after=cursor)
            await again.when_caught_up(TIMEOUT)
            return [*called], [each.value async for each in again.subscribe("n.>", after=cursor, timeout=0)]

    subscription = peer.subscribe("n.*", handle, type=int, after=0, max_messages=1)
    with Network(genesis=True, config=PATIENT) as sender:
        peer.start()
        peer.join_network(*sender.address, timeout=TIMEOUT)
        sender.broadcast_all(range(100), "n.a")
        assert stopped.wait(TIMEOUT) and values == [*range(11)]
        sender.broadcast_all(range(100, 200), "n.b")
        sender.broadcast("last", "other")
        with peer:
            peer.when_caught_up(TIMEOUT)
            assert (values, subscription.dropped) == ([*range(200)], 0)
            assert [each.value for each in peer.subscribe("n.b", after=0, timeout=0)] == [*range(100, 200)]
        assert asyncio.run(resume(cursors[49])) == ([*range(50, 200)], [*range(50, 200)])
