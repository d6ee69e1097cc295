"""Cases of file distribution on limited lines, for the simulator and for the benchmark with real processes."""

import os
import random
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import attrs

MIB = 2**20
KBIT = 125
"""Bytes per second in one kbit/s."""
BLOCK_SIZE = 2**18
"""The piece size of the files in these cases."""
LATE_HOLDER_DELAY = 0.5
"""The seconds for which a late holder is cut off."""
MODIFIED = 1_500_000_000
"""The modification time of new files. It is fixed, because a folder's id depends on it."""


@attrs.frozen
class Line:
    """A host's access line: its rates in kbit/s, and the seconds of data that its queues hold."""

    up: float
    down: float = attrs.field(default=attrs.Factory(lambda line: line.up, takes_self=True))
    queue: float = 0.2


@attrs.frozen
class Case:
    """Content, and the hosts that have or want it. All receivers start together.

    Attributes:
        files: The size of each file in bytes. A single file is shared by itself, and several as a folder.
        holders: The hosts that have everything at the start. The first one is the publisher.
        rtt: The round-trip time between any two hosts, in seconds.
        loss: The fraction of packets that each direction of a receiver's line loses.
        publisher_leaves: Whether the publisher is cut off once the receivers together have every piece.
        is_last_isolated: Whether the last receiver can reach only the publisher.
        is_last_holder_late: Whether the last holder is cut off at the start, and so replies last.
    """

    files: Mapping[str, int]
    holders: list[Line]
    receivers: list[Line]
    rtt: float = 0.04
    loss: float = 0.0
    publisher_leaves: bool = False
    is_last_isolated: bool = False
    is_last_holder_late: bool = False

    @property
    def size(self) -> int:
        """The bytes in one copy."""
        return sum(self.files.values())

    @property
    def single_file(self) -> str:
        """The name of the only file, or "" for a folder."""
        return next(iter(self.files)) if len(self.files) == 1 else ""

    @property
    def bound(self) -> float:
        """The fluid lower bound in seconds until all receivers have a copy, without headers and if all holders stay."""
        seeding, sharing = (sum(line.up for line in lines) for lines in (self.holders, self.receivers))
        slowest = min(line.down for line in self.receivers)
        rate = min(seeding / (1 + self.is_last_isolated), slowest, (seeding + sharing) / len(self.receivers))
        return self.size / (rate * KBIT)

    def scaled(self, factor: float) -> Case:
        """Return the case with each file's size multiplied by `factor`."""
        return attrs.evolve(self, files={name: max(1, int(size * factor)) for name, size in self.files.items()})


def film(size: int) -> dict[str, int]:
    """Return one file."""
    return {"film.bin": size}


def photos(count: int) -> dict[str, int]:
    """Return files of 2 MB each."""
    return {f"p{number:02}.jpg": 2_000_000 for number in range(count)}


def project(small: int = 271, medium: int = 26, large: int = 3) -> dict[str, int]:
    """Return files of a few kB, of a few hundred kB and of 1.5 MB. By default they have 15 MB in all."""
    rng = random.Random(1)
    sizes = [rng.randrange(500, 20_000) for _ in range(small)]
    sizes += [rng.randrange(100_000, 500_000) for _ in range(medium)] + [1_500_000] * large
    rng.shuffle(sizes)
    return {f"d{number // 30}/f{number:03}": size for number, size in enumerate(sizes)}


CASES = {
    "flash": Case(film(16 * MIB), [Line(4000)], [Line(4000)] * 7),
    "home": Case(film(12 * MIB), [Line(2000, 10_000)], [Line(2000, 10_000)] * 7),
    "thin": Case(film(4 * MIB), [Line(1000, 5000)], [Line(10_000)] * 7),
    "classroom": Case(film(4 * MIB), [Line(1000, 16_000)], [Line(1000, 16_000)] * 16),
    "small-file": Case(film(900_000), [Line(1000, 16_000)], [Line(1000, 16_000)] * 10),
    "slow-downlinks": Case(film(3 * MIB), [Line(100_000)], [Line(1000)] * 12),
    "unequal-downlinks": Case(
        film(6 * MIB), [Line(100_000)], [Line(500, 1000 * mbit) for mbit in (4, 3, 8, 5, 3.5, 6, 3, 7, 4, 3)]
    ),
    "fast-seeder": Case(film(6 * MIB), [Line(100_000)], [Line(1000, 16_000)] * 12),
    "folder": Case(project(), [Line(8000)], [Line(8000)] * 5, rtt=0.08),
    "photos": Case(photos(10), [Line(8000)], [Line(8000)] * 5, rtt=0.08),
    "lossy": Case(film(4 * MIB), [Line(50_000)], [Line(10_000)], rtt=0.12, loss=0.015),
    "leave": Case(film(12 * MIB), [Line(12_000)], [Line(3000, 15_000)] * 7, publisher_leaves=True),
    "slow-holder": Case(film(16 * MIB), [Line(64, 1000), *[Line(4000)] * 3], [Line(20_000)]),
    "slow-holder-photos": Case(photos(24), [Line(64, 1000), *[Line(20_000)] * 2], [Line(40_000)]),
    "hidden-server": Case(
        film(24 * MIB), [*[Line(1000, 20_000)] * 11, Line(100_000)], [Line(100_000)], is_last_holder_late=True
    ),
    "bloat": Case(film(6 * MIB), [Line(2000, 10_000, queue=1.0)], [Line(20_000)]),
    "distant-photos": Case({f"p{n:02}.jpg": 1_100_000 for n in range(16)}, [Line(8000)], [Line(8000)] * 5, rtt=0.3),
    "server": Case(photos(12), [Line(100_000)], [Line(2000, 20_000)] * 4),
    "slow-receiver": Case(film(2 * MIB), [Line(2000, 10_000)], [Line(10_000), Line(64)]),
    "isolated": Case(film(6 * MIB), [Line(2000, 10_000)], [Line(10_000)] * 4, is_last_isolated=True),
    "trickle": Case(project(26, 3, 0), [Line(64, 1000)], [Line(10_000)] * 2),
}


def write_files(folder: Path, contents: Mapping[str, bytes], modified: int = MODIFIED) -> None:
    """Create a folder with files."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, data in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)
        os.utime(folder / name, (modified, modified))


def random_contents(files: Mapping[str, int], seed: object = "") -> dict[str, bytes]:
    """Return incompressible contents for files of the given sizes."""
    return {name: random.Random(f"{seed} {name}").randbytes(size) for name, size in files.items()}


def differing_files(folder: Path, contents: Mapping[str, bytes]) -> list[str]:
    """Return the files that are missing from a folder, or have other contents."""
    paths = {name: folder / name for name in contents}
    return [name for name, path in paths.items() if not path.is_file() or path.read_bytes() != contents[name]]


def have_every_block(original: bytes, paths: Iterable[Path]) -> bool:
    """Return whether the partial or complete copies of a file together have it all, judged by each block's end."""
    missing = {min(end, len(original)) for end in range(BLOCK_SIZE, len(original) + BLOCK_SIZE, BLOCK_SIZE)}
    for name in (f"{path}{suffix}" for path in paths for suffix in (".part", "")):
        with suppress(FileNotFoundError), open(name, "rb", buffering=0) as copy:
            missing = {end for end in missing if os.pread(copy.fileno(), 16, end - 16) != original[end - 16 : end]}
    return not missing
