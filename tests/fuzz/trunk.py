"""Fuzzes either end of a trunk."""

from tests.fuzz.choices import Choices
from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.trunks.naming import MAX_NAME_LENGTH
from twisted_p2p.core.trunks.pool import MAX_HELD_BYTES, GroupPort, TrunkPool
from twisted_p2p.core.trunks.trunk import (
    HEADER,
    MAX_CHANNELS,
    MAX_TUNNEL_CHANNELS,
    SILENCE_TIMEOUT,
    TUNNEL_SILENCE_TIMEOUT,
    WINDOW,
    Channel,
    FrameType,
    OpenFailure,
)
from twisted_p2p.sim.world import World

LOCAL_OPENS, MAX_STREAM = 3, 20_000
NAMES = (
    b"video",
    b":ssh",
    b"video",
    b":ssh",
    b":none",
    b"chat",
    b"",
    b"\xff",
    b"x" * MAX_NAME_LENGTH,
    b"x" * (MAX_NAME_LENGTH + 1),
)
END = b"<end of input>"
VALUES = (0, 1, 5, 300, WINDOW, 2**32 - 1)


class Wire:
    """Counts the written bytes."""

    def __init__(self) -> None:
        self.written, self.is_aborted = 0, False

    def write(self, data: bytes) -> None:
        assert not self.is_aborted, "data was written to a closed trunk"
        self.written += len(data)

    def abort(self) -> None:
        self.is_aborted = True


class Link:
    """A channel handler. It writes a greeting, and pauses one channel in three."""

    def __init__(self, channel: Channel) -> None:
        self.number, self.data, self.losses = channel.number, b"", 0
        channel.start(self) if channel.is_tunnel else setattr(channel, "handler", self)
        self.channel = channel
        channel.write(b"hello")
        channel.set_paused(channel.number % 3 == 0)

    def on_data(self, data: bytes) -> None:
        assert not self.losses, "a closed channel has received data"
        self.data += data

    def on_congested(self) -> None:
        raise AssertionError("a channel is congested after five bytes")

    on_drained = on_congested

    def on_end_of_input(self) -> None:
        assert not self.data.endswith(END), "the input has ended twice"
        self.data += END

    def on_connection_lost(self) -> None:
        self.losses += 1


def remote_stream(choices: Choices, parity: int) -> bytes:
    """Generate the remote end's byte stream, which is mostly valid. It opens channels with numbers of this parity."""
    stream = bytearray()
    while choices.left:
        kind, number = choices.below(10), choices.below(8)
        if choices.chance(16):
            stream += choices.take(number) or HEADER.pack(kind, number, choices.pick(VALUES))
        elif kind == FrameType.OPEN:
            name, first = choices.pick(NAMES), number if choices.chance(8) else 2 * number + parity
            for each in range(MAX_CHANNELS + 2 if choices.chance(128) else 1):
                stream += HEADER.pack(kind, first + 2 * each, len(name)) + name
        elif kind in (FrameType.FIN, FrameType.CLOSE):
            stream += HEADER.pack(kind, number, choices.below(3))
        elif kind == FrameType.DATA or kind > FrameType.FIN:
            payload = choices.take(1 + choices.below(12))
            stream += HEADER.pack(FrameType.DATA, number, len(payload)) + payload
        else:
            stream += HEADER.pack(kind, number, int(kind == FrameType.CREDIT))
    return bytes(stream)


def play(stream: bytes, cut: int, is_ours: bool) -> tuple[bool, list[tuple[int, bytes]]]:
    """Feed `stream` to a trunk, `cut` bytes at a time. Return whether it closed the trunk, and each channel's data."""
    clock, wire, links, results = World(), Wire(), list[Link](), list[Channel | OpenFailure]()
    pool = TrunkPool(clock, "a", lambda peer: None, lambda peer: False)

    def on_result(result: Channel | OpenFailure) -> None:
        results.append(result)
        if isinstance(result, Channel):
            links.append(Link(result))

    GroupPort(pool, "video", lambda: True, bool).listen(lambda channel: links.append(Link(channel)))
    pool.tunnels.acceptor_of = lambda name, peer: (lambda each: links.append(Link(each))) if name == "ssh" else None
    for name in "video", "video", ":ssh":
        pool.open("b", name, on_result)
    trunk = pool.attach(HandOver(1, "b", False, is_ours, True), wire)
    pool.start(trunk)
    for begin in range(0, len(stream), cut):
        trunk.on_data(stream[begin : begin + cut])
        assert len(trunk._partial) < HEADER.size + MAX_NAME_LENGTH, "more than one header is buffered"
        assert len(trunk.channels) <= MAX_CHANNELS + MAX_TUNNEL_CHANNELS + LOCAL_OPENS, "too many channels are open"
    assert trunk.is_closed == wire.is_aborted
    assert wire.written <= 3 * len(stream) + 100, "the responses amplify the input"
    was_closed = trunk.is_closed
    for link in links:
        link.channel.set_paused(False)
    clock.run((TUNNEL_SILENCE_TIMEOUT if trunk.tunnel_count else 0) + SILENCE_TIMEOUT + 3)
    assert not (pool.tunnels.channels or pool.tunnels.unread or trunk.tunnel_bytes), "a tunnel has left state behind"
    assert not pool.trunks and not clock._heap, "a silent trunk has left state behind"
    assert len(results) == LOCAL_OPENS, "an open has not ended exactly once"
    assert all(link.losses == 1 for link in links), "a channel has not ended exactly once"
    assert pool.reserve(MAX_HELD_BYTES) and not pool.reserve(1), "the count of held bytes has drifted"
    return was_closed, [(link.number, link.data) for link in links]


def fuzz_trunk(data: bytes) -> None:
    """Check that the result does not depend on read boundaries, and that a trunk releases everything."""
    choices = Choices(data)
    is_ours, cut = choices.chance(2), 1 + choices.below(60)
    stream = remote_stream(choices, int(not is_ours))
    stream, cut = stream[:MAX_STREAM], max(cut, min(len(stream), MAX_STREAM) // 400)
    (closed, whole), (closed_too, pieced) = play(stream, max(1, len(stream)), is_ours), play(stream, cut, is_ours)
    assert closed == closed_too, "only one way of reading has closed the trunk"
    # A violation discards the data that precedes it in the same read.
    assert closed or whole == pieced, "the channels' data depends on read boundaries"
