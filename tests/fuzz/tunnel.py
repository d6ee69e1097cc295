"""Fuzzes the applications at both ends of tunnel connections, and the timing of the trunk between them."""

from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock

from tests.fuzz.choices import Choices
from tests.nodes.tunnels.case import HalfCloser, Recorder
from twisted_p2p.core.actions import HandOver
from twisted_p2p.core.trunks.pool import TrunkPool
from twisted_p2p.core.trunks.tunnel_channel import MAX_WINDOW
from twisted_p2p.nodes.tunnels.transport import TunnelAddress, TunnelTransport

CONNECTIONS, MAX_WRITTEN = 2, 3 * MAX_WINDOW
SIZES = 1, 100, 5_000, 70_000, 70_000, MAX_WINDOW + 1
PATTERN = bytes(range(251)) * (MAX_WINDOW // 251 + 2)


class Wire:
    def __init__(self):
        self.data = bytearray()

    def write(self, data):
        self.data += data

    def abort(self):
        raise AssertionError("two correct ends have closed their trunk")


class Log:
    def failure(self, text, failure, **values):
        failure.raiseException()


class End:
    """An application. `written` counts only the bytes that TCP would send too."""

    def __init__(self, channel, is_half_closer):
        self.protocol, self.is_half_closer = HalfCloser() if is_half_closer else Recorder(), is_half_closer
        self.transport = TunnelTransport(channel, TunnelAddress("", "t"), Log())
        self.written, self.has_closed, self.has_aborted = 0, False, False
        self.transport.start(self.protocol)

    def act(self, choices):
        action, transport = choices.below(12), self.transport
        if action < 5 and not (self.has_closed or transport.disconnecting) and self.written < MAX_WRITTEN:
            size = choices.pick(SIZES)
            transport.write(PATTERN[self.written % 251 :][:size])
            self.written += size
        elif action in (5, 6, 7):
            transport.pauseProducing() if action == 5 else transport.resumeProducing()
        elif action in (8, 9):
            transport.loseWriteConnection() if action == 8 else transport.loseConnection()
            self.has_closed = True
        elif action == 10 and choices.chance(4):
            transport.abortConnection()
            self.has_closed = self.has_aborted = True

    @property
    def has_seen_end_of_file(self):
        if self.is_half_closer:
            return self.protocol.has_read_all
        return self.transport._ends_with_input and self.protocol.end is ConnectionDone


def fuzz_tunnel(data: bytes) -> None:
    """Check the delivered data, each end of file, and that all state is released."""
    choices, clock, ends, wires = Choices(data), Clock(), ([], []), (Wire(), Wire())
    pools = [TrunkPool(clock, own, bool, bool) for own in "ab"]
    trunks = [pools[n].attach(HandOver(1, "ba"[n], False, not n, True), wires[n]) for n in (0, 1)]
    kinds, is_cut = iter([choices.chance(2) for _ in range(2 * CONNECTIONS)]), False

    def carry(side, size):
        part = bytes(wires[side].data[:size])
        del wires[side].data[:size]
        if part:
            trunks[1 - side].on_data(part)
        clock.advance(0)

    def settle():
        clock.advance(0)
        while any(wire.data for wire in wires):
            carry(0, 2**30), carry(1, 2**30)

    pools[1].tunnels.acceptor_of = lambda name, peer: lambda channel: ends[1].append(End(channel, next(kinds)))
    for pool, trunk in zip(pools, trunks, strict=True):
        pool.start(trunk)
    for _ in range(CONNECTIONS):
        pools[0].open("b", ":t", lambda channel: ends[0].append(End(channel, next(kinds))))
    settle()
    while choices.left:
        step, side = choices.below(8), choices.below(2)
        if step < 4:
            choices.pick(ends[side]).act(choices)
        elif step < 7:
            carry(side, choices.pick((5, 30, 80_000, 2**30)))
        elif choices.chance(16):
            trunks[side].on_connection_lost()
            is_cut = True
        else:
            trunks[side].on_drained() if trunks[side].is_congested else trunks[side].on_congested()
    for trunk in trunks:
        trunk.on_connection_lost() if is_cut else trunk.on_drained()
    close_all(ends, settle)
    check_outcome(ends, is_cut)
    for pool, trunk in zip(pools, trunks, strict=True):
        assert not (pool.tunnels.channels or pool.tunnels.unread or trunk.tunnel_bytes or trunk.tunnel_count)


def close_all(ends, settle) -> None:
    """Let all applications read to the end, and close."""
    # Two ends that both close with full windows would wait for each other, as in TCP.
    stuck = [pair for pair in zip(*ends, strict=True) if all(each.transport.disconnecting for each in pair)]
    for end in (*ends[0], *ends[1]):
        end.transport.resumeProducing()
    settle()
    for end in (*ends[0], *ends[1]):
        end.transport.loseWriteConnection()
    settle()
    for pair in stuck:
        pair[0].transport.abortConnection()
    settle()


def check_outcome(ends, is_cut: bool) -> None:
    """Check what each application has read, and how its connection has ended."""
    for pair in zip(*ends, strict=True):
        for reader, writer in pair, pair[::-1]:
            got = reader.protocol.data
            assert all(
                got[at : at + 251_000] == PATTERN[: min(251_000, len(got) - at)] for at in range(0, len(got), 251_000)
            )
            assert reader.protocol.end is not None, "a connection has not ended"
            assert len(got) == writer.written or not reader.has_seen_end_of_file, "an end of file hides a loss"
            has_failed = is_cut or reader.has_aborted or writer.has_aborted or reader.transport.disconnecting
            if not (has_failed or writer.transport.disconnecting):
                assert (len(got), reader.protocol.end) == (writer.written, ConnectionDone), "data was lost"
