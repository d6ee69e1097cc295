"""The splice between a socket and a tunnel connection, in the orders of events that real sockets rarely produce."""

import errno
import socket

from twisted.internet.abstract import FileDescriptor
from twisted.internet.error import ConnectionLost
from twisted.internet.testing import StringTransport

from tests.core.trunks.test_tunnel_channel import ChannelCase
from twisted_p2p.core.trunks.trunk import FrameType, Reset
from twisted_p2p.core.trunks.tunnel_channel import MAX_WINDOW
from twisted_p2p.nodes.tunnels.drain import READ_AHEAD, STOP_TIMEOUT, TunnelDrain
from twisted_p2p.nodes.tunnels.splice import Splice

RESET = FrameType.CLOSE, 1, Reset.PROGRAM


class BufferedSocket(StringTransport):
    """A transport and its socket. Like IOCP's, it has no `writeSomeData`; like macOS, it refuses late options."""

    dataBuffer, _tempDataLen = b"", 0
    SEND_LIMIT = FileDescriptor.SEND_LIMIT
    resets_on_close = has_sent_fin = False
    end = None

    def getHandle(self):
        return self

    def setTcpNoDelay(self, enabled):
        pass

    def setsockopt(self, level, name, value):
        assert name == socket.SO_LINGER
        if self.has_sent_fin:
            raise OSError(errno.EINVAL, "Invalid argument")
        self.resets_on_close = any(value)

    def shutdown(self, how):
        self.has_sent_fin = True

    def abortConnection(self):
        self.end = "reset"

    def connectionLost(self, reason):
        self.end = "reset" if self.resets_on_close else "closed"


class ResetSocket(BufferedSocket):
    def writeSomeData(self, data):
        return ConnectionLost()


class ClosedSocket(BufferedSocket):
    """The program has closed its end, so the kernel responds to the first write with a reset."""

    def shutdown(self, how):
        raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")


class SpliceTests(ChannelCase):
    def splice(self, transport_class=BufferedSocket):
        splice, self.socket, self.ends = Splice(bool), transport_class(), []
        splice.makeConnection(self.socket)
        splice.on_finished = self.ends.append
        self.open(1, splice.join)
        splice.resumeProducing()  # as a real transport calls it, when it is registered
        return splice

    def test_close_is_a_reset_until_all_data_has_reached_the_kernel(self):
        splice = self.splice()
        self.receive(FrameType.DATA, 1, data=b"one")
        self.receive(FrameType.DATA, 1, data=b"two")
        self.receive(FrameType.FIN, 1)
        splice.resumeProducing()
        self.assertEqual((self.socket.value(), self.socket.resets_on_close), (b"onetwo", True))
        splice.resumeProducing()
        self.assertEqual((self.socket.has_sent_fin, self.socket.resets_on_close), (True, False))

    def test_read_ahead_overrides_backpressure_up_to_its_size(self):
        splice = self.splice()
        splice.dataReceived(bytes(2 * MAX_WINDOW))
        self.assertEqual(self.socket.producerState, "paused")
        splice.begin_read_ahead(10)
        splice.dataReceived(bytes(9))
        self.assertEqual(self.socket.producerState, "producing")
        splice.dataReceived(bytes(2))
        splice.begin_read_ahead(10)
        self.assertEqual(self.socket.producerState, "paused")

    def test_drain_awaits_a_program_beyond_its_timeout_only_if_its_socket_is_empty(self):
        splice = self.splice()
        splice.dataReceived(bytes(2 * MAX_WINDOW))
        drain = TunnelDrain((), [splice], lambda _: False, 0.0)
        self.assertEqual([drain.update(0.0), drain.update(STOP_TIMEOUT)], [True, True])
        splice.dataReceived(bytes(10_000_000))  # as much as Linux buffers
        self.assertEqual([drain.update(1.0), drain.update(STOP_TIMEOUT)], [True, True])
        splice.dataReceived(bytes(READ_AHEAD))
        self.assertEqual([drain.update(1.0), drain.update(STOP_TIMEOUT)], [True, False])

    def test_idle_connection_does_not_extend_a_drain(self):
        drain = TunnelDrain((), [self.splice()], lambda _: False, 0.0)
        self.assertEqual([drain.update(0.0), drain.update(STOP_TIMEOUT)], [True, False])

    def test_queued_delivery_fits_into_one_system_call(self):
        splice = self.splice()
        self.receive(FrameType.DATA, 1, data=b"pauses the connection")
        self.receive(FrameType.DATA, 1, data=bytes(2**20))
        self.socket.clear()
        splice.resumeProducing()
        self.assertTrue(FileDescriptor.SEND_LIMIT < len(self.socket.value()) <= self.socket.SEND_LIMIT)

    def test_socket_that_is_lost_before_or_after_the_join_resets_the_connection(self):
        (splice := self.splice()).connectionLost()
        self.assertEqual(self.sent(), [RESET])
        self.receive(FrameType.OPEN, 1, data=b":db")
        splice.join(self.accepted[-1])
        self.assertEqual(self.sent(), [RESET])

    def test_input_for_a_closed_tunnel_resets_the_connection(self):
        self.splice().is_draining = True
        self.receive(FrameType.DATA, 1, data=b"late")
        self.assertEqual((self.socket.value(), self.socket.end), (b"", "reset"))

    def test_exchange_ends_cleanly_once_the_remote_end_has_read_everything(self):
        splice = self.splice()
        splice.dataReceived(b"request")
        splice.readConnectionLost()
        self.receive(FrameType.FIN, 1)
        self.assertEqual((self.socket.end, self.ends), (None, []))
        self.receive(FrameType.CREDIT, 1, 8)
        self.assertEqual((self.socket.end, self.ends), ("closed", [None]))

    def test_end_of_file_after_a_failed_write_is_forwarded_as_a_reset_after_the_response(self):
        splice = self.splice(ResetSocket)
        self.receive(FrameType.DATA, 1, data=b"upload")
        self.receive(FrameType.FIN, 1)
        splice.dataReceived(b"413")
        splice.readConnectionLost()
        self.assertEqual((self.sent()[-2:], self.socket.has_sent_fin), ([(FrameType.DATA, 1, 3), RESET], False))

    def test_failed_write_ends_a_connection_that_cannot_be_read_any_further(self):
        for is_write_first in True, False:
            self.setUp()
            splice = self.splice(ResetSocket)
            steps = [
                lambda: self.receive(FrameType.DATA, 1, data=b"x"),
                lambda it=splice: it.dataReceived(bytes(MAX_WINDOW)),
            ]
            for step in steps if is_write_first else steps[::-1]:
                self.assertIsNone(self.socket.end)
                step()
            self.assertEqual(self.socket.end, "reset")

    def test_complete_output_of_a_closed_program_is_not_reset(self):
        splice = self.splice(ResetSocket)
        splice.dataReceived(b"all")
        splice.readConnectionLost()
        self.receive(FrameType.DATA, 1, data=b"late")
        self.assertEqual(self.socket.end, "reset")
        splice.connectionLost()
        self.assertEqual([each for each in self.sent() if each[0] > FrameType.CREDIT], [(7, 1, 0), (7, 1, 1)])
        self.assertEqual(self.ends, [Reset.PROGRAM])

    def test_input_for_a_closed_program_is_not_acknowledged(self):
        splice = self.splice(ClosedSocket)
        splice.readConnectionLost()
        self.receive(FrameType.DATA, 1, data=b"late")
        splice.resumeProducing()
        self.receive(FrameType.FIN, 1)
        self.assertEqual(self.sent()[-2:], [(FrameType.FIN, 1, 0), RESET])

    def test_socket_is_read_only_while_the_window_has_room(self):
        splice = self.splice()
        splice.dataReceived(bytes(MAX_WINDOW))
        self.assertEqual(self.socket.producerState, "paused")
        self.receive(FrameType.CREDIT, 1, 20_000)
        self.assertEqual((self.socket.producerState, self.socket.bufferSize), ("producing", 20_000))

    def test_lost_trunk_resets_the_socket(self):
        self.splice()
        self.assertEqual(self.socket.producerState, "producing")
        self.socket.resets_on_close = False  # The reset must not depend on the option.
        self.trunk.close()
        self.clock.advance(0)
        self.assertEqual((self.socket.end, self.ends), ("reset", [Reset.TRUNK_LOST]))
