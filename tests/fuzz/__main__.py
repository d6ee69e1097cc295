"""python -m tests.fuzz TARGET: fuzz one target for a number of runs, or replay an input."""

import argparse
import hashlib
import importlib
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.fuzz.targets import Target
    from tests.fuzz.watch import FuzzRunner


def main() -> int:
    """Run the fuzzer, and return exit code 1 if it found a failure."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("target", help="the target to fuzz; an unknown name lists all targets")
    parser.add_argument("--runs", type=int, default=100_000, help="number of inputs to generate [default: 100000]")
    parser.add_argument("--seed", type=int, default=0, help="random seed, 0 to 2**32 - 1 [default: 0]")
    parser.add_argument(
        "--guided", action="store_true", help="use coverage guidance; requires atheris (pip install atheris)"
    )
    parser.add_argument("--keep", type=Path, help="directory for inputs that reach new code (with --guided)")
    parser.add_argument(
        "--findings", type=Path, default=Path("findings"), help="directory for failing inputs [default: findings]"
    )
    parser.add_argument("--replay", type=Path, nargs="+", metavar="FILE", help="run only these inputs")
    parser.add_argument(
        "--choose", type=Path, metavar="DIR", help="add the inputs in DIR with the most new coverage to the corpus"
    )
    parser.add_argument("--most", type=int, default=20, help="maximum corpus size in files, for --choose [default: 20]")
    options_given = parser.parse_args()
    if options_given.guided:
        import atheris

        with atheris.instrument_imports(include=["twisted_p2p"]):
            importlib.import_module("tests.fuzz.targets")
    from tests.fuzz.targets import TARGETS
    from tests.fuzz.watch import FuzzRunner

    if options_given.target not in TARGETS:
        parser.error(f"unknown target; choose from {', '.join(TARGETS)}")
    target = TARGETS[options_given.target]
    disable_logging()
    if options_given.replay:
        for file in options_given.replay:
            target.call(file.read_bytes())
            print(f"{file}: fine")
        return 0
    if options_given.choose:
        extend_corpus(target, options_given.choose, options_given.most)
        return 0
    watch = FuzzRunner(target, options_given.runs, options_given.findings)
    if options_given.guided:
        run_guided(watch, options_given.seed, options_given.keep)
    from tests.fuzz.engine import inputs

    for data in inputs(target.corpus(), target.length, options_given.seed):
        if not watch.run(data):
            break
    return watch.end()


def extend_corpus(target: Target, folder: Path, limit: int) -> None:
    """Add the inputs in `folder` that increase coverage to the corpus, up to a total of `limit` files."""
    from tests.fuzz.selection import select

    kept = [file for file in target.folder.iterdir() if file.is_file()]
    for file in select(kept, [file for file in folder.iterdir() if file.is_file()], target.call, limit):
        data = file.read_bytes()
        (target.folder / hashlib.sha256(data).hexdigest()[:12]).write_bytes(data)


def disable_logging() -> None:
    """Discard all log events instead of buffering them."""
    from twisted.logger import globalLogBeginner

    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False, discardBuffer=True)


def run_guided(watch: FuzzRunner, seed: int, keep: Path | None) -> None:
    """Let libFuzzer generate the inputs. Never returns."""
    import atheris

    def run(data: bytes) -> None:
        if not watch.run(data):
            code = watch.end()
            # libFuzzer would report an exception as a crash.
            os._exit(code)

    if keep is not None:
        keep.mkdir(parents=True, exist_ok=True)
    folders = [str(folder) for folder in (keep, watch.target.folder) if folder is not None]
    options = [
        f"-seed={seed + 1}",
        f"-max_len={watch.target.length}",
        "-len_control=0",
        "-rss_limit_mb=0",
        "-print_final_stats=0",
    ]
    atheris.Setup([sys.argv[0], *options, *folders], run)
    atheris.Fuzz()


if __name__ == "__main__":
    sys.exit(main())
