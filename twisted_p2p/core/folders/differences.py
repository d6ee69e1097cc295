"""Finds the blocks of a manifest that any earlier version has too, from checksums that a holder sends.

As in zsync, the receiver does the search, so the holder needs no history. Instead of a rolling checksum, each block
names the line in which it begins. Only the blocks that are not found are split further, so edits cost a few kB each.
The checksums are only hints: the manifest's piece hashes verify the result.
"""

import io
import struct
from collections.abc import Callable, Generator, Iterable
from zlib import crc32

import attrs

from twisted_p2p.core.files.manifest import MIN_PIECE_SIZE
from twisted_p2p.core.folders.batches import format_ranges, parse_ranges

SUMS, BLOCKS = "sums", "blocks"
BLOCK_SIZES = MIN_PIECE_SIZE, 2**13, 2**9
"""The sizes of the blocks in each round of the search, in bytes."""
_MAX_BLOCKS, _MAX_REPLY_BYTES, _MAX_COVERED_BYTES = 4_096, 2**17, 2**25
"""The limits of one request, which bound the holder's work."""
_FEW_BLOCKS = 1_024
"""The checksums of this many blocks fit in TCP's initial window, and so take no longer than those of fewer blocks."""
_SUM = struct.Struct(">HII")
"""The offset of a block in its first line, and the CRC-32 of that line and of the block."""
_MAX_REACH = 2**16 - 1
"""How far the ends of a line are sought, in bytes. The lines that a publisher writes are shorter."""
_LINES_PER_STEP = 10_000


@attrs.frozen
class BlockPart:
    """A part of a manifest that has the checksums (`SUMS`) or the content (`BLOCKS`) of some blocks of equal size."""

    kind: str
    block_size: int
    numbers: list[int]

    @classmethod
    def parse(cls, name: str, manifest_size: int) -> BlockPart | None:
        """Return the part that an untrusted name selects, or None if the name is invalid or exceeds a limit."""
        kind, _, rest = name.partition(":")
        size, _, ranges = rest.partition(":")
        if kind not in (SUMS, BLOCKS) or size not in map(str, BLOCK_SIZES):
            return None
        limit = blocks_per_request(kind, int(size))
        numbers = parse_ranges(ranges, -(-manifest_size // int(size)), limit, limit)
        return None if numbers is None else cls(kind, int(size), numbers)

    @property
    def name(self) -> str:
        """The name under which the part is requested."""
        return f"{self.kind}:{self.block_size}:{format_ranges(self.numbers)}"

    @property
    def size(self) -> int:
        """The length of the part in bytes."""
        return len(self.numbers) * _item_size(self.kind, self.block_size)

    def read(self, data: bytes) -> bytes:
        """Return the part of the manifest `data`. The content of the last block is padded with zeros."""
        size = self.block_size
        offsets = [number * size for number in self.numbers]
        if self.kind == SUMS:
            return b"".join(_checksums(data, offset, size) for offset in offsets)
        return b"".join(data[offset : offset + size].ljust(size, b"\0") for offset in offsets)


def _item_size(kind: str, block_size: int) -> int:
    return _SUM.size if kind == SUMS else block_size


def blocks_per_request(kind: str, block_size: int, reply_size: int = _MAX_REPLY_BYTES) -> int:
    """Return how many blocks one request may name, if its reply should not exceed `reply_size` bytes."""
    fitting = min(reply_size, _MAX_REPLY_BYTES) // _item_size(kind, block_size)
    return min(fitting, _MAX_BLOCKS, _MAX_COVERED_BYTES // block_size)


def _checksums(data: bytes, offset: int, size: int) -> bytes:
    lowest = max(0, offset - _MAX_REACH)
    start = max(lowest, data.rfind(b"\n", lowest, offset) + 1)
    end = data.find(b"\n", offset, offset + _MAX_REACH) + 1
    return _SUM.pack(offset - start, crc32(data[start:end]), crc32(data[offset : offset + size]))


@attrs.define(eq=False, repr=False)
class BlockSearch:
    """The search for the blocks of a manifest of `size` bytes in an earlier version.

    Attributes:
        write: Called with the offset and the content of each block that is found.
        missing: The ascending numbers of the blocks of `block_size` that have not been found.
    """

    earlier: bytes
    size: int
    write: Callable[[int, bytes], object]
    block_size: int
    missing: list[int]

    def block_sizes(self) -> tuple[int, ...]:
        """Return the block size of each round. If little is missing, the first rounds would only cost round trips."""
        missing_bytes = min(self.size, len(self.missing) * self.block_size)
        skipped = sum(missing_bytes <= _FEW_BLOCKS * size for size in BLOCK_SIZES[1:])
        return BLOCK_SIZES[skipped:]

    def split(self, block_size: int) -> None:
        """Divide the missing blocks into smaller ones."""
        factor = self.block_size // block_size
        parts = (number * factor + index for number in self.missing for index in range(factor))
        self.missing = [number for number in parts if number * block_size < self.size]
        self.block_size = block_size

    def match(self, sums: bytes) -> Generator[None]:
        """Copy the blocks that the earlier version has, given the checksums of all missing ones."""
        starts = yield from self._find_lines(line for _, line, _ in _SUM.iter_unpack(sums))
        missing = list[int]()
        for number, (inset, line, checksum) in zip(self.missing, _SUM.iter_unpack(sums), strict=True):
            offset = number * self.block_size
            length = min(self.block_size, self.size - offset)
            block = self.earlier[starts[line] + inset : starts[line] + inset + length] if line in starts else b""
            if len(block) == length and crc32(block) == checksum:
                self.write(offset, block)
            else:
                missing.append(number)
            if offset % MIN_PIECE_SIZE == 0:
                yield
        self.missing = missing

    def _find_lines(self, checksums: Iterable[int]) -> Generator[None, None, dict[int, int]]:
        """Return the offset in the earlier version of each line that has one of these checksums."""
        wanted = {*checksums}
        starts = dict[int, int]()
        offset = 0
        for count, line in enumerate(io.BytesIO(self.earlier), 1):
            if (checksum := crc32(line)) in wanted:
                starts[checksum] = offset
            offset += len(line)
            if count % _LINES_PER_STEP == 0:
                yield
        return starts
