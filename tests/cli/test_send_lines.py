"""When `p2p send --lines` waits for a receipt."""

import os

from tests.cli.test_entrypoint import CommandCase, MemoryControlClient
from tests.systems import posix_only
from twisted_p2p.cli import send_commands
from twisted_p2p.run.exit_codes import EXIT_FAILURE, EXIT_SUCCESS

LINES = b"".join(b"%04d\n" % number for number in range(1_200))


class RecordingClient(MemoryControlClient):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.waits = []

    def request(self, method, path, value=None, server_timeout=0.0):
        if method == "POST":
            self.waits.append(value["wait"])
        return super().request(method, path, value, server_timeout)


class ReceiptTests(CommandCase):
    def send(self, typed, *options):
        """Return the exit code, and what each request has waited for."""
        peer = RecordingClient(self.network, self.overview)
        return self.run_p2p("send", "--lines", *options, typed=typed, peer=peer), peer.waits

    def test_only_the_last_batch_of_the_available_input_waits(self):
        self.assertEqual(self.send(LINES, "--wait-all"), (EXIT_SUCCESS, ["", "", "all"]))

    def test_last_batch_with_a_valid_line_waits(self):
        self.assertEqual(self.send(LINES[:5_000] + b"\xff\n"), (EXIT_FAILURE, ["", "one"]))

    def test_last_batch_that_the_peer_refuses_is_a_failure(self):
        self.assertEqual(self.send(LINES[:2_500] + b"x" * 300_000 + b"\n"), (EXIT_FAILURE, ["", "one"]))

    def test_every_batch_waits_if_a_restart_would_lose_it(self):
        self.patch(self.ann.shell, "dictionaries", None)
        self.assertEqual(self.send(LINES), (EXIT_SUCCESS, ["one"] * 3))

    def test_missing_receipt_is_a_failure(self):
        self.network.freeze(self.bob)
        self.assertEqual(self.send(LINES, "--timeout", "1"), (EXIT_FAILURE, ["", "", "one"]))

    @posix_only("Windows cannot wait for a pipe.")
    def test_burst_ends_at_its_limit_or_before_the_input_blocks(self):
        for name, size in ("_MAX_READ_SIZE", 10), ("_BULK_READ_SIZE", 10), ("_MAX_BURST_SIZE", 30):
            self.patch(send_commands, name, size)
        reading, writing = os.pipe()
        with open(reading, "rb", 1_024) as source, open(writing, "wb", 0) as sink:
            sink.write(bytes(50))
            bursts = [[*map(len, send_commands._read_ready(source))] for _ in range(2)]
        self.assertEqual(bursts, [[10] * 3, [10] * 2])
