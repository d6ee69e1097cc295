"""One suite of behaviour for Redis and for the adapters. The guide lists each difference that is asserted here."""

import asyncio
import datetime
import decimal
import shutil
import signal
import sys
import uuid
from pathlib import Path

import pytest

pytest.importorskip("channels_redis", reason="needs the dev extra")

from channels.exceptions import ChannelFull, MessageTooLarge
from channels_redis.core import RedisChannelLayer
from django.forms.utils import ErrorDict, ErrorList
from django.http import QueryDict

from tests.live.contrib.helpers import in_loop, member, reader_of
from tests.live.processes import Peers, Process, free_port, is_listening
from twisted_p2p.contrib.channels import ChannelLayer

nightly = pytest.mark.nightly
each_api = pytest.mark.parametrize("api", ["channels", "socketio", "async socketio"])


@pytest.fixture(params=["adapters", pytest.param("redis", marks=nightly)])
def redis(request, peers: Peers) -> str:
    """Return the URL of a private Redis server, or "" for the adapters."""
    if request.param == "adapters":
        return ""
    if shutil.which("redis-server") is None:
        pytest.skip("needs redis-server")
    port = free_port()
    server = peers.process("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "")
    server.wait_for(lambda: is_listening(port), "its port")
    return f"redis://127.0.0.1:{port}"


@pytest.fixture
def make_layer(redis, process_options):
    """Return a function that creates the layer of another process."""

    def make(database=0, **config):
        if redis:
            return RedisChannelLayer([{"address": f"{redis}/{database}", "socket_timeout": 120}], **config)
        return ChannelLayer(hosts=[f"redis://localhost/{database}"], **config, **process_options())

    return make


class Site:
    def __init__(self, peers: Peers, api: str, redis: str, patcher: str = "") -> None:
        self._peers, self._arguments = peers, (Path(__file__).with_name("site_process.py"), api, redis, patcher)

    def start(self, code: str) -> Process:
        return self._peers.process(sys.executable, *self._arguments, code)

    def run(self, code: str) -> Process:
        process = self.start(code)
        assert process.wait_end() == 0, process.output
        return process

    def listen(self, setup: str = "") -> Process:
        process = self.start(f"{setup}\nlisten()")
        process.wait_for(lambda: "ready" in process.stdout, "the listener")
        return process


def received(listener: Process, count: int) -> list[int]:
    listener.wait_for(lambda: listener.stdout.count("got") >= count, f"{count} messages")
    return [int(line.split()[1]) for line in listener.stdout.splitlines()[1:]]


# --- exits, forks and stalls


@each_api
@pytest.mark.parametrize("end", ["os._exit(0)", *(pytest.param(each, marks=nightly) for each in ("", "close()"))])
def test_returned_sends_survive_the_end_of_the_process(peers, api, redis, end):
    site = Site(peers, api, redis)
    listener = site.listen()
    site.run(f"for number in range(20): send(number)\n{end}")
    assert received(listener, 20) == [*range(20)]


@nightly
@pytest.mark.parametrize(("count", "size"), [(500, 500), (1, 30_000), (1, 200_000), (1, 1_000_000), (1, 4_000_000)])
def test_burst_or_large_message_before_an_abrupt_exit_reaches_three_workers(peers, redis, count, size):
    site = Site(peers, "channels", redis)
    listeners = [site.listen() for _ in range(3)]
    site.run(f"send(-1)\ntime.sleep(1)\nfor number in range({count}): send(number, {size})\nos._exit(0)")
    assert [received(each, count + 1) for each in listeners] == [[*range(-1, count)]] * 3


@nightly
@pytest.mark.parametrize("api", ["channels", "socketio"])
def test_pool_that_is_forked_after_a_send_loses_nothing(peers, api, redis):
    site = Site(peers, api, redis)
    listener = site.listen()
    pool = "with multiprocessing.get_context('fork').Pool(2) as pool: pool.map(send, range(1, 21))"
    site.run(f"import multiprocessing\nsend(0)\n{pool}\nsend(21)")
    assert sorted(received(listener, 22)) == [*range(22)]


@nightly
@pytest.mark.parametrize("api", ["channels", "socketio"])
def test_forked_jobs_that_close_arrive_in_order(peers, api, redis):
    site = Site(peers, api, redis)
    listener = site.listen()
    site.run("adapter()\nfor number in range(3):\n os.fork() or (send(number), close(), os._exit(0))\n os.wait()")
    assert received(listener, 3) == [0, 1, 2]


@nightly
def test_pool_workers_that_start_together_do_not_send_only_to_each_other(peers, redis):
    site = Site(peers, "channels", redis)
    listener = site.listen()
    pool = "with multiprocessing.get_context('fork').Pool(5) as pool: pool.map(send, range(first, first + 50))"
    setup = "import multiprocessing\nfrom twisted_p2p import Network\nadapter()"
    site.run(f"{setup}\nfor first in range(0, 300, 50):\n {pool}")
    assert sorted(received(listener, 300)) == [*range(300)]


@nightly
def test_exit_handler_can_send_and_close(peers, redis):
    site = Site(peers, "socketio", redis)
    listener = site.listen()
    site.run("import atexit\nsend(0)\natexit.register(lambda: (send(1), close()))")
    assert received(listener, 2) == [0, 1]


@nightly
def test_stalled_worker_blocks_no_send_and_later_gets_the_messages_of_a_dead_sender(peers, redis):
    site = Site(peers, "channels", redis)
    listener = site.listen()
    stall = f"os.kill({listener.popen.pid}, {signal.SIGSTOP:d})"
    site.run(f"send(0)\n{stall}\nfor number in range(1, 50): send(number)\nos._exit(0)")
    listener.send_signal(signal.SIGCONT)
    assert received(listener, 50) == [*range(50)]


@pytest.mark.parametrize("api", ["channels", pytest.param("socketio", marks=nightly)])
def test_first_client_of_a_worker_that_has_sent_gets_no_earlier_message(peers, api, redis):
    site = Site(peers, api, redis)
    worker = site.start("send(0)\nprint('sent', file=sys.stderr)\ninput()\ntime.sleep(1)\nlisten()")
    worker.wait_for(lambda: "sent" in worker.stderr, "the worker's send")
    task = site.start("send(1)\nprint('sent')\ninput()\nsend(2)\nclose()")
    task.wait_for(lambda: "sent" in task.stdout, "the task's send")
    worker.say("")
    worker.wait_for(lambda: "ready" in worker.stdout, "the listener")
    task.say("")
    assert received(worker, 1) == [2]


MANY_FILES = """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (2_000, 2_000))
files = [os.dup(0) for _ in range(1_100)]
"""


@nightly
@pytest.mark.parametrize("patcher", ["gevent", "eventlet"])
def test_green_threads_work_with_many_descriptors_and_at_exit(peers, redis, patcher):
    site = Site(peers, "socketio", redis, patcher)
    listener = site.listen(MANY_FILES)
    for first, (buffered, end) in enumerate([(False, "os._exit(0)"), (True, ""), (True, "close(); os._exit(0)")]):
        site.run(f"{MANY_FILES}\nOPTIONS['buffered'] = {buffered}\nfor n in range(3): send({3 * first} + n)\n{end}")
    assert received(listener, 9) == [*range(9)]


# --- the layer


@in_loop
async def test_databases_separate_sites(make_layer):
    staging, production = make_layer(1), make_layer(2)
    channels = await member(staging, "room"), await member(production, "room")
    await make_layer(2).group_send("room", {"for": "production"})
    assert await production.receive(channels[1]) == {"for": "production"}
    await make_layer(1).group_send("room", {"for": "staging"})
    assert await staging.receive(channels[0]) == {"for": "staging"}


@in_loop
async def test_query_dict_arrives_with_its_last_values(make_layer):
    channel = await member(layer := make_layer())
    await layer.send(channel, {"forms": [(QueryDict("age=6&age=7"),)]})
    assert await layer.receive(channel) == {"forms": [[{"age": "7"}]]}


@in_loop
async def test_idle_named_channel_takes_concurrent_sends(make_layer):
    reader, sender = make_layer(), make_layer()
    first = await reader_of(reader, "jobs")
    await asyncio.gather(*(sender.send("jobs", {"n": n}) for n in range(50)))
    messages = [await first, *[await reader.receive("jobs") for _ in range(49)]]
    assert sorted(each["n"] for each in messages) == [*range(50)]


# --- differences


async def raises(error: type[Exception], call) -> bool:
    try:
        await call
    except error:
        return True
    return False


@in_loop
async def test_only_the_adapter_converts_further_types(make_layer, redis):
    channel = await member(layer := make_layer())
    errors = ErrorDict({"age": ErrorList(["Required."], renderer=object())}, renderer=object())
    for value, arrives in [
        (uuid.UUID(int=1), str(uuid.UUID(int=1))),
        (decimal.Decimal("1.5"), "1.5"),
        (datetime.datetime.fromisoformat("2020-01-02T03:04:05"), "2020-01-02T03:04:05"),
    ]:
        assert await raises(TypeError, layer.send(channel, {"value": value})) == bool(redis)
        assert redis or await layer.receive(channel) == {"value": arrives}
    if not redis:
        await layer.send(channel, errors)
        assert await layer.receive(channel) == {"age": ["Required."]}


@in_loop
async def test_only_the_adapter_limits_the_size(make_layer, redis):
    assert await raises(MessageTooLarge, make_layer().group_send("room", {"data": bytes(5_000_000)})) != bool(redis)


@in_loop
async def test_only_redis_tells_the_sender_that_a_remote_channel_is_full(make_layer, redis):
    channel, sender = await member(make_layer(capacity=1)), make_layer(capacity=1)
    await sender.send(channel, {})
    assert await raises(ChannelFull, sender.send(channel, {})) == bool(redis)


@nightly
@in_loop
async def test_named_channel_keeps_a_message_for_a_later_reader(make_layer):
    await make_layer().send("jobs", {"is_early": True})
    assert await make_layer().receive("jobs") == {"is_early": True}


@nightly
@in_loop
async def test_message_waits_for_a_consumer_that_is_busy_beyond_the_expiry(make_layer):
    layer = make_layer(expiry=3)
    busy, idle = await member(layer, "room"), await member(layer, "room")
    await layer.send(busy, {})
    await layer.receive(busy)
    await layer.group_send("room", {"is_early": True})
    await layer.receive(idle)
    await asyncio.sleep(3.1)
    await layer.send(busy, {"is_early": False})
    assert await layer.receive(busy) == {"is_early": True}


def test_tasks_of_a_job_that_has_exited_reach_a_later_reader(peers, redis):
    site = Site(peers, "channels", redis)
    site.start("wait(adapter().new_channel()); print('ready'); input()").wait_output("ready")
    site.run("for value in 0, 1: wait(adapter().send('tasks', {'value': value}))")
    site.start("print('got', [wait(adapter().receive('tasks'))['value'] for _ in range(2)])").wait_output("got [0, 1]")


@pytest.mark.parametrize("end", ["", "close(); os._exit(0)", "import atexit; atexit.register(close)"])
def test_job_hands_its_tasks_to_a_reader_that_starts_just_before_it_ends(peers, redis, end):
    """The earlier `close` has restarted the job's peer, and no periodic probe helps."""
    site = Site(peers, "channels", redis)
    job = site.start(
        "import twisted_p2p.contrib.channels as layer; layer.PROBE_INTERVAL = 3_600\n"
        "for value in 0, 1: wait(adapter().send('tasks', {'value': value})); close()\n"
        f"send(0); print('sent'); input()\n{end}"
    )
    job.wait_output("sent")
    reader = site.start(
        "wait(adapter().new_channel()); loop_of(os.getpid()).call_later(0.1, print, 'ready')\n"
        "while True: print('got', wait(adapter().receive('tasks'))['value'])"
    )
    reader.wait_output("ready")
    job.say("")
    assert job.wait_end() == 0, job.output
    reader.wait_output("got 1")
    assert [line for line in reader.stdout.splitlines() if line != "ready"] == ["got 0", "got 1"]
