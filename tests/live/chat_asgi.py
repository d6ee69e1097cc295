"""The ASGI module of `chat_site`, with the import that the guide to web workers recommends."""

from tests.live.chat_site import application  # noqa: F401
from twisted_p2p import Network  # noqa: F401
