"""Reads pages of a SQLite file, for tests that damage one."""


def live_cells(page: bytes) -> bytes:
    """Return a b-tree page with its unused space zeroed.

    Unless SQLite was built with SECURE_DELETE, as in Debian, that space has stale copies of rows that moved elsewhere.
    """

    def number(offset: int) -> int:
        return int.from_bytes(page[offset : offset + 2], "big")

    live, freeblock = bytearray(number(5)) + page[number(5) :], number(1)
    while freeblock:
        live[freeblock : freeblock + number(freeblock + 2)] = bytes(number(freeblock + 2))
        freeblock = number(freeblock)
    return bytes(live)
