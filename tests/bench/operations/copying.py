"""Copying a folder of small files, and updating the copy. The figures are per file of the folder."""

import os
import time
from collections.abc import Callable
from pathlib import Path

from tests.bench.operations.programs import run, start_peer
from tests.bench.operations.trial import Trial

FILES, FILES_PER_FOLDER = 20_000, 100
SETTLE_SECONDS = 3
"""A file that has just changed is hashed again by each scan."""


def write_tree(trial: Trial) -> list[Path]:
    """Write text and binary files with a median size of about 700 bytes, and return their paths below "tree"."""
    random, count, paths = trial.inputs.random, trial.scaled(FILES), []
    for number in range(count):
        folder = random.randrange(count // FILES_PER_FOLDER + 1)
        paths.append(Path(str(folder % 10), str(folder), f"{number}.dat"))
        path = "tree" / paths[-1]
        path.parent.mkdir(parents=True, exist_ok=True)
        is_text = random.random() < 0.5
        size = round(700 * random.lognormvariate(0, 0.9))
        path.write_bytes(trial.inputs.text(100).encode() if is_text else random.randbytes(size))
        os.utime(path, (1.7e9, 1.7e9))
    return paths


def time_copies(trial: Trial, copy: Callable[[], object]) -> None:
    paths = write_tree(trial)
    for operation in "first copy", "no change":
        time.sleep(SETTLE_SECONDS)
        with trial.timed(operation, len(paths)):
            copy()
    with ("tree" / paths[0]).open("ab") as file:
        file.write(b"more")
    with trial.timed("one change", len(paths)):
        copy()
    assert all(("copy" / path).read_bytes() == ("tree" / path).read_bytes() for path in paths)


def measure(trial: Trial) -> None:
    publisher = start_peer(trial, "a")
    mirror = start_peer(trial, "b", publisher.port)
    time_copies(trial, lambda: mirror.fetch(publisher.share("tree"), "copy"))


def measure_rival(trial: Trial) -> None:
    time_copies(trial, lambda: run("rsync", "-a", "tree/", "copy/"))
