"""Runs a command on CPU time that no other process wants: `python .ci/idle.py pytest --long`.

The command gets its own session, so the caller must not make it a process group leader. Where the kernel cannot give
way to other processes, this exits with 1 and does not run the command.
"""

import os
import signal
import sys
from pathlib import Path

# ruff: noqa: S606  # the command is found on the PATH

QUOTAS = Path("/sys/fs/cgroup/cpu.max"), Path("/sys/fs/cgroup/cpu/cpu.cfs_quota_us")
"""A container's CPU quota, in cgroups v2 and v1. Idle processes use it up too, and then all processes are throttled."""
AUTOGROUP = Path("/proc/self/autogroup")


def main(command: list[str]) -> None:
    """Lower the priority, and replace this process with the command."""
    if not command:
        sys.exit(__doc__)
    if sys.platform != "linux":
        sys.exit("Idle priority needs Linux.")
    if any(path.exists() and path.read_text(encoding="ascii").split()[0] not in ("max", "-1") for path in QUOTAS):
        sys.exit("Idle priority does not work under a CPU quota.")
    try:
        # Linux shares the CPU equally between sessions, whatever the priority of their processes, and each peer of a
        # live test has a session. The command therefore needs a session with a low priority of its own.
        os.setsid()
        if AUTOGROUP.exists():
            AUTOGROUP.write_text("19", encoding="ascii")
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    except OSError as error:
        sys.exit(f"Cannot set idle priority: {error}")
    # Ignored signals are inherited. Shells ignore the first two in background commands, and Python the others.
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.execvp(command[0], command)


if __name__ == "__main__":
    main(sys.argv[1:])
