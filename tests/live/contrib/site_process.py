"""A process of a site, on Redis or on the adapters: `site_process.py API REDIS_URL MONKEY_PATCHER CODE`.

The code can use `send(value)`, `close()` and `listen()`, which prints each value. An empty URL selects the adapters.
"""

import importlib
import sys

API, REDIS, PATCHER, CODE = sys.argv[1:]
if PATCHER == "gevent":
    importlib.import_module("gevent.monkey").patch_all()
elif PATCHER == "eventlet":
    importlib.import_module("eventlet").monkey_patch()

import asyncio  # noqa: E402  # must follow the monkey patching
import functools  # noqa: E402
import json  # noqa: E402
import os  # noqa: E402
import time  # noqa: E402

OPTIONS = {"key": "the key of the test site"}


@functools.cache
def adapter():
    if API == "channels" and REDIS:
        host = {"address": REDIS, "socket_timeout": 120}
        return importlib.import_module("channels_redis.core").RedisChannelLayer([host], capacity=10_000, expiry=600)
    if API == "channels":
        return importlib.import_module("twisted_p2p.contrib.channels").ChannelLayer(**OPTIONS)
    prefix = "Async" if API == "async socketio" and "listen" not in CODE else ""
    if REDIS:
        manager = getattr(importlib.import_module("socketio"), f"{prefix}RedisManager")
        return manager(REDIS, write_only="listen" not in CODE, redis_options={"socket_timeout": None})
    manager = getattr(importlib.import_module("twisted_p2p.contrib.socketio"), f"{prefix}PeerManager")
    return manager(write_only="listen" not in CODE, **OPTIONS)


@functools.cache
def loop_of(pid):
    return asyncio.new_event_loop()


def wait(result):
    return loop_of(os.getpid()).run_until_complete(result) if asyncio.iscoroutine(result) else result


def send(value, padding=0):
    message = {"value": value, "padding": os.urandom(padding // 2).hex()}
    wait(adapter().group_send("room", message) if API == "channels" else adapter().emit("news", message))


def close():
    if not REDIS:
        wait(adapter().close())


def listen():
    if API == "channels":
        channel = wait(adapter().new_channel())
        wait(adapter().group_add("room", channel))
        print("ready")
        while True:
            print("got", wait(adapter().receive(channel))["value"])
    server = importlib.import_module("socketio").Server(client_manager=adapter(), async_mode=PATCHER or "threading")
    server._send_eio_packet = lambda _, packet: print("got", json.loads(packet.data[1:])[1]["value"])
    adapter().initialize()
    adapter().connect("client", "/")
    while REDIS and not (adapter().pubsub and adapter().pubsub.subscribed):
        time.sleep(0.01)
    print("ready")
    time.sleep(3_600)


exec(CODE)  # noqa: S102  # the test's own code
