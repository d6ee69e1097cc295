"""The seed of a test run, the hash seed derived from it, and the command that repeats both."""

import os
import shlex
import sys
import zlib
from pathlib import Path

VARIABLE = "P2P_TEST_SEED"
SEED = os.environ.get(VARIABLE) or "0"
"""Any text. Read once, because tests replace the environment."""
_HASH_SEED = os.environ.get("PYTHONHASHSEED")


def hash_seed_for(seed: str) -> str:
    """Return the value of `PYTHONHASHSEED` that trial uses with `seed`."""
    return str(zlib.crc32(os.fsencode(seed)))


def pin_hash_seed() -> None:
    """Restart trial with a `PYTHONHASHSEED` derived from the seed, unless that variable is already set.

    The hash seed decides the order of sets of strings, and Python reads it only at start-up. Trial imports the tests
    before it creates files or workers, so the restart loses nothing. pytest is not restarted, because the peers of its
    live tests would inherit the variable. Windows cannot replace a process, so only child processes get it there.
    """
    program = Path(sys.argv[0])
    if _HASH_SEED or not (program.stem == "trial" or program.parts[-2:] == ("trial", "__main__.py")):
        return
    os.environ["PYTHONHASHSEED"] = hash_seed_for(SEED)
    if sys.platform != "win32":
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


def reproduction_hint(*arguments: str) -> str:
    """Return the seed, and the shell command that runs `python -m` with `arguments` under the same seeds."""
    variables = {VARIABLE: SEED}
    if _HASH_SEED:
        variables["PYTHONHASHSEED"] = _HASH_SEED
    prefix = " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
    return f"Random seed: {SEED}. To reproduce:\n    {prefix} python -m {shlex.join(arguments)}"
