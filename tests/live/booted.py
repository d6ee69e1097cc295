"""Debian machines with a real systemd, which systemd-nspawn boots on a private switch.

`python -m tests.live.booted` builds their base system once, and downloads the wheels that the package needs. That takes
a few minutes and 400 MB. The tests need no network afterwards, and the host need not run systemd.
"""

import contextlib
import hashlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.live.processes import ROOT, wait_until

PACKAGES = (
    "systemd,systemd-sysv,dbus,libnss-systemd,libpam-systemd,login,nginx-light,openssh-server,openssh-client,"
    "openssl,iproute2,curl,sudo,procps"
)
BASE = Path.home() / ".cache" / f"p2p-debian-{hashlib.sha256((PACKAGES + sys.version).encode()).hexdigest()[:8]}"
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
USER = "ann"
"""The ordinary user of each machine, who may use sudo."""
TIMEOUT = 300
"""Seconds for a boot or an installation."""
_SOURCES = "twisted_p2p", "twisted", "docs", "setup.cfg", "setup.py", "pyproject.toml", "README.md", "LICENSE"
_REBOOTED = 133
"""The exit code of `systemd-nspawn --keep-unit` if its machine has asked for a reboot."""


def _missing_tools() -> str:
    if sys.platform != "linux" or os.geteuid():
        return "booted machines need Linux and root"
    if sys.base_prefix == "/usr":
        return "booted machines need a Python with a folder of its own, which they copy"
    missing = [name for name in ("debootstrap", "systemd-nspawn", "ip") if not shutil.which(name, path=PATH)]
    return f"{missing[0]} is not installed (.ci/packages)" if missing else ""


def available() -> str:
    """Return the reason why no machine can be booted here, or "" if one can."""
    if why_not := _missing_tools():
        return why_not
    if subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True).returncode:
        return "booted machines need the permission to create namespaces"
    return "" if (BASE / "wheels").is_dir() else "the base system is not built (python -m tests.live.booted)"


def build_base() -> None:
    """Build the base system unless it exists, and add the wheels that it lacks."""
    if not BASE.exists():
        shutil.rmtree(partial := BASE.with_suffix(".new"), ignore_errors=True)
        partial.mkdir(parents=True)
        # In a namespace, the mounts of an interrupted debootstrap cannot remain.
        command = "unshare", "--mount", "debootstrap", "--variant=minbase", f"--include={PACKAGES}", "bookworm", partial
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=os.environ | {"PATH": PATH})
        # Debian's Python is too old for the package, so the machines get a copy of this one.
        shutil.copytree(sys.base_prefix, partial / "opt/python", symlinks=True)
        (partial / "usr/local/bin/python3").symlink_to("/opt/python/bin/python3")
        # This fails if Python needs libraries that Debian lacks. A build from conda-forge brings its own.
        subprocess.run(["chroot", partial, "python3", "-c", "import sqlite3, ssl"], check=True, env={"PATH": PATH})
        partial.chmod(0o755)
        partial.rename(BASE)
    with tempfile.TemporaryDirectory() as checkout:
        subprocess.run(["cp", "-r", *_SOURCES, checkout], check=True, cwd=ROOT)
        options = "--only-binary", ":all:", "--dest", BASE / "wheels"
        command = sys.executable, "-m", "pip", "download", "-q", *options, checkout, "setuptools", "wheel"
        subprocess.run(command, check=True, umask=0o022)


class Switch:
    """A bridge in network and mount namespaces of its own, which also hold the disks of its machines in memory."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.machines = folder, list["Machine"]()
        self._holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self._holder.stdout.readline()
        self.enter = "nsenter", "--net", "--mount", "--target", str(self._holder.pid), "env", f"PATH={PATH}"

    def __enter__(self) -> Switch:
        self.sh(f"""mount -t tmpfs none {self.folder}; mount -t tmpfs none /run; mkdir /run/netns
            ip link add br0 type bridge forward_delay 0 mcast_snooping 0
            ip addr add 192.168.7.1/24 dev br0; ip link set br0 up""")
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.ExitStack() as stack:
            stack.callback(self._holder.communicate)
            for machine in self.machines:
                stack.callback(machine.cut_power)

    def sh(self, script: str) -> None:
        subprocess.run([*self.enter, "sh", "-ec", f"umask 022; {script}"], check=True)


class Machine:
    """A booted machine. Root and `USER` each have the project's sources in ~/checkout."""

    def __init__(self, switch: Switch, name: str) -> None:
        self.switch, self.name, self._nspawn = switch, name, None
        self.address, self._disk = f"192.168.7.{len(switch.machines) + 2}", switch.folder / name
        # Without a control group of its own, nspawn would create its subgroups beside those of other programs.
        roots = [each for each in map(Path, ("/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd")) if each.is_dir()]
        self._cgroups = [each / f"p2p-test-{os.getpid()}-{name}" for each in roots or [Path("/sys/fs/cgroup")]]
        switch.machines.append(self)
        disk = self._disk
        switch.sh(f"""mkdir {disk} {disk}.upper {disk}.work
            mount -t overlay none -o lowerdir={BASE},upperdir={disk}.upper,workdir={disk}.work {disk}
            mkdir {disk}/root/checkout; cd {ROOT}; cp -r {" ".join(_SOURCES)} {disk}/root/checkout; cd {disk}/etc
            echo {name} > hostname; echo 127.0.0.1 localhost {name} > hosts; : > resolv.conf
            tr -d - < /proc/sys/kernel/random/uuid > machine-id
            printf '[global]\\nno-index = true\\nfind-links = /wheels\\n' > pip.conf
            ip netns add {name}; ip link add to-{name} type veth peer name eth0 netns {name}
            ip link set to-{name} master br0 up; ip -n {name} link set lo up; ip -n {name} link set eth0 up
            ip -n {name} addr add {self.address}/24 dev eth0; ip -n {name} route add default via 192.168.7.1""")
        self.boot()
        self.must(f"""useradd -m {USER}; echo '{USER} ALL=NOPASSWD: ALL' > /etc/sudoers.d/{USER}
            cp -r checkout ~{USER}; chown -R {USER}: ~{USER}""")

    def boot(self) -> None:
        """Start the machine, and wait until systemd has started all that is enabled."""
        for each in self._cgroups:
            each.mkdir()
        script = "".join(f"echo $$ > {each}/cgroup.procs; " for each in self._cgroups)
        # The machine shuts down if the test's process is killed.
        script += f"""exec setpriv --pdeathsig TERM systemd-nspawn --boot --quiet --register=no --keep-unit \
            --console=passive --resolv-conf=off --timezone=off --link-journal=no --machine={self.name} \
            --directory={self._disk} --network-namespace-path=/run/netns/{self.name}"""
        self._nspawn = subprocess.Popen(
            [*self.switch.enter, "sh", "-ec", script], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL
        )
        wait_until(lambda: self._nspawn.poll() is not None or self._init(), "the start of systemd", TIMEOUT)
        assert self._nspawn.poll() is None, "systemd-nspawn has failed"
        state = "systemctl is-system-running --wait"
        wait_until(lambda: self.run(state).stdout.strip() in ("running", "degraded"), "the boot", TIMEOUT)

    def _init(self) -> int:
        found = subprocess.run(["pgrep", "-x", "-P", str(self._nspawn.pid), "systemd"], capture_output=True)
        return int(found.stdout or 0)

    def run(self, script: str, text: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell script as root, with a text as its input."""
        enter = "nsenter", "--all", "--target", str(self._init()), "env", "-i", f"PATH={PATH}", "HOME=/root"
        command = [*enter, "LANG=C.UTF-8", "sh", "-ec", f"umask 022; cd; {script}"]
        return subprocess.run(command, input=text, capture_output=True, encoding="utf-8", timeout=TIMEOUT)

    def must(self, script: str, text: str = "") -> str:
        """Like `run`, but return the output, and fail unless the script succeeds."""
        done = self.run(script, text)
        assert done.returncode == 0, f"{script} has failed on {self.name}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def as_user(self, script: str) -> str:
        """Like `must`, in a login session of `USER`."""
        self.write("/run/script", f"cd\n{script}")
        return self.must(f"systemd-run --quiet --wait --pipe --uid {USER} -p PAMName=login sh -e /run/script")

    def write(self, path: str, text: str) -> None:
        self.must(f"mkdir -p $(dirname {path}); cat > {path}", text)

    def reboot(self) -> None:
        self.run("systemctl reboot")
        assert self._nspawn.wait(TIMEOUT) == _REBOOTED
        self.cut_power()
        self.boot()

    def cut_power(self) -> None:
        """End all processes at once. Unlike a real power failure, this loses no cached writes."""
        if self._nspawn is not None and self._nspawn.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._init() or self._nspawn.pid, signal.SIGKILL)
            self._nspawn.wait(TIMEOUT)
        for root in self._cgroups:
            for directory, _, _ in os.walk(root, topdown=False):
                os.rmdir(directory)


if __name__ == "__main__":
    if why_not := _missing_tools():
        print(f"SKIPPED the base system of the booted machines: {why_not}")
    else:
        build_base()
