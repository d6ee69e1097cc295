"""Gives each pytest-xdist worker its own loopback network. Requires Linux and root.

Peers keep dialling the ports of stopped peers, and other tests soon reuse these ports. Without isolation, the networks
of two concurrent tests would sometimes merge.
"""

import contextlib
import ctypes
import fcntl
import os
import socket
import struct
import sys
from collections.abc import Iterator

CLONE_NEWNET = 0x40000000
"""From sched.h: the flag for a network namespace."""
SIOCSIFFLAGS, IFF_UP = 0x8914, 1
"""From linux/sockios.h and net/if.h: the ioctl and the flag that bring an interface up."""


def isolate() -> None:
    """Move this thread and its future children into a new network namespace that has only loopback.

    Does nothing without the permission, or outside a pytest-xdist worker.
    """
    if sys.platform != "linux" or "PYTEST_XDIST_WORKER" not in os.environ:
        return
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) == 0:
        with socket.socket() as any_socket:
            fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", IFF_UP))


@contextlib.contextmanager
def outside() -> Iterator[None]:
    """Temporarily move this thread and its future children into the network namespace of the parent process."""
    if sys.platform != "linux" or "PYTEST_XDIST_WORKER" not in os.environ:
        yield
        return
    setns = ctypes.CDLL(None, use_errno=True).setns
    with open("/proc/thread-self/ns/net") as own, open(f"/proc/{os.getppid()}/ns/net") as machine:
        setns(machine.fileno(), CLONE_NEWNET)
        try:
            yield
        finally:
            setns(own.fileno(), CLONE_NEWNET)
