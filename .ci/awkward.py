"""Runs a command in a copy of the tree, on what looks like an awkward machine: `python .ci/awkward.py pytest`.

The command runs on tmpfs, without `.git`, as a user who has no name and no privileges, with a read-only home, the
umask 077, the C locale and an unusual time zone. As in an old container, the kernel offers neither IPv6 nor statx(2),
the source of mount ids and creation times. Needs Linux and user namespaces, which some distributions reserve for root.
"""

import ctypes
import errno
import os
import platform
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

# ruff: noqa: S606, S607  # the system's tools are found on the PATH

ROOT = Path(__file__).resolve().parents[1]
AS_USER = ("unshare", "--map-user=54321", "--map-group=54321")
"""Drops all capabilities. Unlike a real change of user, this keeps access to a Python in the caller's home folder."""
SYSTEM_CALLS = {"x86_64": (332, 41), "aarch64": (291, 198)}
"""The numbers of statx and socket."""
ENVIRONMENT = {"LC_ALL": "C", "TZ": "<+1345>-13:45", "COLUMNS": "40"}


def copy_tree(target: Path) -> None:
    """Copy the files that Git tracks or would add."""
    command = ["git", "-c", "safe.directory=*", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in filter(None, os.fsdecode(subprocess.check_output(command, cwd=ROOT)).split("\0")):
        if (ROOT / name).exists():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, target / name)


def deny_statx_and_ipv6() -> None:
    """Install a seccomp(2) filter, which all child processes inherit."""
    statx, new_socket = SYSTEM_CALLS[platform.machine()]
    load, jump_if_equal, answer, fail_with, allow = 0x20, 0x15, 0x06, 0x0005_0000, 0x7FFF_0000
    program = [
        (load, 0, 0, 0),  # the number of the system call
        (jump_if_equal, 0, 1, statx),
        (answer, 0, 0, fail_with | errno.ENOSYS),
        (jump_if_equal, 0, 3, new_socket),
        (load, 0, 0, 16),  # its first argument
        (jump_if_equal, 0, 1, socket.AF_INET6),
        (answer, 0, 0, fail_with | errno.EAFNOSUPPORT),
        (answer, 0, 0, allow),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in program))
    set_seccomp, mode_filter = 22, 2
    header = struct.pack("HP", len(program), ctypes.addressof(code))
    if ctypes.CDLL(None, use_errno=True).prctl(set_seccomp, ctypes.c_ulong(mode_filter), header):
        raise OSError(ctypes.get_errno(), "Cannot install the seccomp filter")


def enter(folder: Path, command: list[str]) -> None:
    """Set up the new namespaces, and replace this process with the command."""
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", folder], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    if (ipv6 := Path("/proc/sys/net/ipv6/conf/all/disable_ipv6")).exists():
        ipv6.write_text("1", encoding="ascii")
    os.umask(0o077)
    copy_tree(folder / "tree")
    (folder / "tmp").mkdir()
    (folder / "home").mkdir(0o500)
    os.chdir(folder / "tree")
    deny_statx_and_ipv6()
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
    places = {"TMPDIR": str(folder / "tmp"), "HOME": str(folder / "home"), "PYTHONPATH": str(folder / "tree")}
    environment = inherited | ENVIRONMENT | places
    os.execvpe(AS_USER[0], [*AS_USER, *command], environment)


def main(arguments: list[str]) -> int:
    """Run the command, and return its exit code."""
    if not arguments:
        sys.exit(__doc__)
    if arguments[0] == "--inside":
        enter(Path(arguments[1]), arguments[2:])
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    # In a user namespace, root could not read a checkout that belongs to another user.
    namespaces = ["unshare", "--mount", "--net", *(["--map-root-user"] if os.geteuid() else [])]
    if (
        platform.machine() not in SYSTEM_CALLS
        or not (shutil.which("unshare") and shutil.which("ip"))
        or subprocess.call([*namespaces, *AS_USER, "true"])
    ):
        print("SKIPPED the awkward setting: it needs Linux on x86-64 or ARM64, iproute2 and user namespaces")
        return subprocess.call(arguments, cwd=ROOT, env=os.environ | {"PYTHONPATH": str(ROOT)})
    with tempfile.TemporaryDirectory() as folder:
        return subprocess.call([*namespaces, sys.executable, __file__, "--inside", folder, *arguments])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
