"""A minimal, idiomatic client program for each system, measured by `footprint.py`.

    python tests/bench/peers/member.py network|tls|nats PORT COUNT

It prints `joined` when it is connected, and `heard` after COUNT messages. It imports only what such a program needs.
"""

import sys
from collections.abc import Callable

MessageCallback = Callable[[], None]


def network(port: int, on_message: MessageCallback) -> None:
    """Run a peer as shown in the README."""
    import threading

    from twisted_p2p import Network

    with Network() as peer:
        peer.on_message(lambda message: on_message())
        peer.join_network("127.0.0.1", port)
        print("joined", flush=True)
        threading.Event().wait()


def tls(port: int, on_message: MessageCallback) -> None:
    """Receive lines over one Twisted TLS connection, without a protocol."""
    from twisted.internet import reactor, ssl
    from twisted.internet.protocol import ClientFactory
    from twisted.protocols.basic import LineOnlyReceiver

    class Lines(LineOnlyReceiver):
        delimiter = b"\n"

        def lineReceived(self, line: bytes) -> None:
            if line == b"welcome":  # the handshake is complete
                print("joined", flush=True)
            else:
                on_message()

    reactor.connectSSL("127.0.0.1", port, ClientFactory.forProtocol(Lines), ssl.CertificateOptions())
    reactor.run()


def nats(port: int, on_message: MessageCallback) -> None:
    """Run a NATS client."""
    import asyncio

    # nats-py imports aiohttp for WebSockets if it is installed, which would add 9 MiB to the baseline.
    sys.modules["aiohttp"] = None
    import nats

    async def took(message: object) -> None:
        on_message()

    async def live() -> None:
        client = await nats.connect(f"nats://127.0.0.1:{port}")
        await client.subscribe("all", cb=took)
        await client.flush()
        print("joined", flush=True)
        await asyncio.Event().wait()

    asyncio.run(live())


def main(system: str, port: int, count: int) -> None:
    """Receive messages until the process is killed."""
    left = count

    def on_message() -> None:
        nonlocal left
        left -= 1
        if not left:
            print("heard", flush=True)

    {"network": network, "tls": tls, "nats": nats}[system](port, on_message)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
