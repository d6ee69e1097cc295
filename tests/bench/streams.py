"""The speed and memory cost of a long streamed reply. Linux only.

    python -m tests.bench.streams [--megabytes 200] [--item 65536] [--delay 0]

Two processes with a `Network` each talk over loopback with TLS. The added memory is the peak resident set size during
the stream, minus the size before it. The exit code is 1 if either end adds more than 32 MB.
"""

import argparse
import multiprocessing
import re
import sys
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from pathlib import Path

from tests.bench.meters import machine
from twisted_p2p import Direct, Network

LIMIT_MB = 32


class Meter:
    """Measures this process's CPU time and peak memory from now on."""

    def __init__(self) -> None:
        self._memory, self._cpu = self._megabytes("VmRSS"), time.process_time()

    def _megabytes(self, field: str) -> float:
        return (
            int(re.findall(rf"{field}:\s*(\d+) kB", Path("/proc/self/status").read_text(encoding="utf-8"))[0])
            * 1024
            / 1e6
        )

    def read(self) -> tuple[float, float]:
        """Return the added megabytes and the CPU seconds."""
        return self._megabytes("VmHWM") - self._memory, time.process_time() - self._cpu


def items(request: Direct) -> Iterator[str]:
    """Yield the requested number of distinct strings of the requested length."""
    count, size = request.value
    for number in range(count):
        yield str(number).ljust(size, "x")


def serve(pipe: Connection) -> None:
    """Run the serving peer. Send its address, and on request its measurements."""
    with Network(genesis=True) as server:
        server.on_direct(items)
        meter = Meter()
        pipe.send((server.peer, server.port))
        pipe.recv()
        pipe.send(meter.read())


def main() -> int:
    """Stream one reply, print the measurements, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=200, help="size of the reply [default: %(default)d]")
    parser.add_argument("--item", type=int, default=65_536, help="bytes per item [default: %(default)d]")
    parser.add_argument("--delay", type=float, default=0, help="seconds that the caller spends on each item")
    options = parser.parse_args()
    count = -(-options.megabytes * 10**6 // options.item)
    context = multiprocessing.get_context("spawn")
    pipe, other_end = context.Pipe()
    server = context.Process(target=serve, args=[other_end], daemon=True)
    server.start()
    other_end.close()
    peer, port = pipe.recv()
    with Network() as caller:
        caller.join_network("127.0.0.1", port)
        meter, began, received = Meter(), time.monotonic(), 0
        for item in caller.ask_stream(peer, [count, options.item]):
            assert item.startswith(f"{received}x") and len(item) == options.item
            received += 1
            if options.delay:
                time.sleep(options.delay)
        seconds, ends = time.monotonic() - began, {"caller": meter.read()}
        pipe.send(None)
        ends["server"] = pipe.recv()
    server.join()
    assert received == count
    print(f"{options.megabytes} MB in {count:,} items: {seconds:.1f} s ({machine()})")
    for name, (added, cpu) in ends.items():
        print(f"{name}: {added:.1f} MB added, {cpu:.1f} s of CPU")
    return int(any(added > LIMIT_MB for added, _ in ends.values()))


if __name__ == "__main__":
    sys.exit(main())
