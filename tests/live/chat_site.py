"""A Django site in one file: the chat of Channels' tutorial, a synchronous view, and a management command.

Serve `tests.live.chat_site:application`. `python -m tests.live.chat_site ROOM TEXT` runs the command. The variable
LAYER_CONFIG holds the layer's CONFIG as JSON. With PRELOAD_SEND set, the layer is used during the import.
"""

import json
import os
import sys

from asgiref.sync import async_to_sync
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.layers import get_channel_layer
from channels.routing import ProtocolTypeRouter, URLRouter
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.management import BaseCommand, call_command
from django.http import HttpResponse
from django.urls import path

CONFIG = json.loads(os.environ.get("LAYER_CONFIG", '{"hosts": [["127.0.0.1", 6379]]}'))
settings.configure(
    SECRET_KEY="the-secret-key-of-the-test-site",  # noqa: S106
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    CHANNEL_LAYERS={"default": {"BACKEND": "twisted_p2p.contrib.channels.ChannelLayer", "CONFIG": CONFIG}},
)


def announce(room: str, text: str) -> None:
    async_to_sync(get_channel_layer().group_send)(room, {"type": "chat.message", "message": text})


class ChatConsumer(AsyncWebsocketConsumer):
    async def connect(self) -> None:
        self.room = self.scope["url_route"]["kwargs"]["room"]
        await self.channel_layer.group_add(self.room, self.channel_name)
        await self.accept()
        await self.send(str(os.getpid()))

    async def disconnect(self, code: int) -> None:
        await self.channel_layer.group_discard(self.room, self.channel_name)
        await self.channel_layer.group_send("departures", {"type": "chat.message", "message": str(os.getpid())})

    async def receive(self, text_data: str) -> None:
        await self.channel_layer.group_send(self.room, {"type": "chat.message", "message": text_data})

    async def chat_message(self, event: dict[str, str]) -> None:
        await self.send(event["message"])


def say(request: object, room: str, text: str) -> HttpResponse:
    announce(room, text)
    return HttpResponse("sent")


class Announce(BaseCommand):
    def handle(self, **options: object) -> None:
        announce(*sys.argv[1:])


urlpatterns = [path("say/<room>/<text>", say)]
application = ProtocolTypeRouter(
    {"http": get_asgi_application(), "websocket": URLRouter([path("ws/<room>", ChatConsumer.as_asgi())])}
)
if "PRELOAD_SEND" in os.environ:
    announce("lobby", "starting")
if __name__ == "__main__":
    call_command(Announce())
