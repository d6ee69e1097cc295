"""Helpers for the tests of the channel layer. Importing this module configures Django."""

import asyncio
import functools
import inspect
from typing import Any

from django.conf import settings

from tests.live.processes import TIMEOUT
from twisted_p2p.contrib.channels import ChannelLayer

if not settings.configured:
    settings.configure(SECRET_KEY="unused")  # noqa: S106


def in_loop(test: Any) -> Any:
    """Run a coroutine test in a new event loop, with a timeout."""

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        asyncio.run(asyncio.wait_for(test(**fixtures), TIMEOUT))

    run.__signature__ = inspect.signature(test)
    del run.__wrapped__
    return run


async def member(layer: ChannelLayer, *groups: str) -> str:
    channel = await layer.new_channel()
    for group in groups:
        await layer.group_add(group, channel)
    return channel


async def reader_of(layer: ChannelLayer, channel: str) -> asyncio.Task:
    """Return a task that is waiting for a message."""
    await layer.new_channel()
    task = asyncio.create_task(layer.receive(channel))
    await asyncio.sleep(0)
    return task
