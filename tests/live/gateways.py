"""Runs Squid, HAProxy, sshd and ssh on the hosts of a lab (`netlab.py` or `natlab.py`), in front of peers.

    with NatLab(public=2, machines=[1]) as lab:
        gateway, office = lab.public[1], lab.lans[0][0]
        url = start_squid(peers, gateway)
        ssh = SSHServer(peers, gateway)
        url = ssh.socks_proxy(office)
        ssh.forward(office, "-L", 6000, "127.0.0.1:5050")

The programs read none of this machine's settings, and the fixture `peers` stops them. A test is skipped if one of them
is not installed.
"""

import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from tests.live.processes import Host, Peers, Process

SQUID_PORT, SOCKS_PORT = 3128, 1080
_SQUID = """
http_port {host}:{port}
acl tls_port port 443
http_access deny !CONNECT
http_access deny !tls_port
{access}
hosts_file {folder}/hosts
dns_nameservers 127.0.0.1
dns_timeout 1 second
visible_hostname squid.test
cache deny all
cache_mem 0
access_log none
cache_log /dev/null
pid_filename none
netdb_filename none
pinger_enable off
"""
_SQUID_PASSWORD = """
auth_param basic program {helper} {folder}/passwords
auth_param basic children 1
acl known proxy_auth REQUIRED
http_access allow known
"""
_HAPROXY = """
global
    maxconn 200
    nbthread 1
listen peers
    bind :{port}
    mode tcp
    balance {balance}
    timeout connect 10s
    timeout client 5m
    timeout server 5m
"""
_SSHD = """
ListenAddress {host}
HostKey {key}
AuthorizedKeysFile {key}.pub
AuthenticationMethods publickey
PermitRootLogin prohibit-password
MaxSessions {sessions}
StrictModes no
UsePAM no
PidFile none
"""


def _program(name: str, package: str) -> str:
    """Return the path of a program, or skip the test."""
    found = shutil.which(name, path=os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/usr/lib/squid"]))
    if found is None:
        pytest.skip(f"{name} is not installed (apt-get install {package})")
    return found


def _wait_listening(process: Process, host: Host, port: int) -> None:
    command = [*host.command, "ss", "-Hltn", f"sport = :{port}"]
    process.wait_for(lambda: subprocess.run(command, check=True, capture_output=True).stdout, f"port {port} to open")


def start_squid(
    peers: Peers, host: Host, credentials: tuple[str, str] | None = None, names: Mapping[str, str] | None = None
) -> str:
    """Start a Squid that allows only CONNECT to port 443, and return its URL without credentials.

    Args:
        credentials: The user name and the password that Squid requires.
        names: Host names that only Squid can resolve, with their addresses.
    """
    squid, access = _program("squid", "squid"), "http_access allow all"
    source = peers.folder / f"squid-{host.address}"
    source.mkdir()
    folder = "/dev/shm"
    if credentials is not None:
        user, password = credentials
        command = [_program("openssl", "openssl"), "passwd", "-apr1", password]
        digest = subprocess.run(command, check=True, capture_output=True).stdout
        (source / "passwords").write_bytes(user.encode() + b":" + digest)
        access = _SQUID_PASSWORD.format(helper=_program("basic_ncsa_auth", "squid"), folder=folder)
    hosts = "".join(f"{address} {name}\n" for name, address in (names or {}).items())
    (source / "hosts").write_text(hosts, encoding="utf-8")
    settings = _SQUID.format(host=host.address, port=SQUID_PORT, access=access, folder=folder)
    (source / "squid.conf").write_text(settings, encoding="utf-8")
    # Squid drops its privileges, and then cannot enter the test's folder. If killed, it leaves shared memory behind.
    # A private /dev/shm solves both: `ip netns exec` gives each program its own mounts.
    script = f'mount -t tmpfs none {folder} && install -m 644 "$1"/* {folder} && exec "$2" -Nd1 -f {folder}/squid.conf'
    assert host.command, "Squid needs a namespace"
    process = peers.process(*host.command, "sh", "-c", script, "sh", source, squid, name=source.name)
    _wait_listening(process, host, SQUID_PORT)
    return f"http://{host.address}:{SQUID_PORT}"


def start_haproxy(peers: Peers, host: Host, port: int, servers: Sequence[Host], balance: str) -> None:
    """Start an HAProxy that distributes the TCP connections to `port` among the same port of `servers`."""
    haproxy, settings = _program("haproxy", "haproxy"), peers.folder / f"haproxy-{host.address}.cfg"
    lines = "".join(f"    server peer{n} {server.address}:{port}\n" for n, server in enumerate(servers))
    settings.write_text(_HAPROXY.format(port=port, balance=balance) + lines, encoding="utf-8")
    assert host.command, "HAProxy needs a namespace"
    _wait_listening(peers.process(*host.command, haproxy, "-db", "-f", settings, name=settings.stem), host, port)


class SSHServer:
    """An sshd on port 22 of `host`. It accepts only a key that is made for the test.

    Args:
        for_login: Listen on loopback, and run commands. Otherwise it listens on the host's address, and only forwards.

    Attributes:
        client: The `ssh` command with the options for this server.
    """

    def __init__(self, peers: Peers, host: Host, for_login: bool = False) -> None:
        sshd, self._ssh = _program("sshd", "openssh-server"), _program("ssh", "openssh-client")
        self._peers, self._host = peers, host
        name = f"sshd-{host.address}"
        self._key, self._known_hosts = peers.folder / f"{name}.key", peers.folder / f"{name}.known"
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._key], check=True)
        self._known_hosts.write_bytes(b"* " + Path(f"{self._key}.pub").read_bytes())
        settings, address = peers.folder / f"{name}.conf", "127.0.0.1" if for_login else host.address
        settings.write_text(_SSHD.format(host=address, key=self._key, sessions=int(for_login)), encoding="utf-8")
        options = ["BatchMode=yes", "ExitOnForwardFailure=yes", "IdentityAgent=none", "IdentitiesOnly=yes"]
        options += [f"UserKnownHostsFile={self._known_hosts}", "GlobalKnownHostsFile=none"]
        self.client = [self._ssh, "-F", "none", "-i", self._key, *(f"-o{each}" for each in options)]
        # sshd needs this empty folder, which otherwise its system service creates.
        Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
        assert host.command, "sshd needs a namespace"
        _wait_listening(peers.process(*host.command, sshd, "-De", "-f", settings, name=name), host, 22)

    def forward(self, client: Host, option: str, port: int, target: str = "") -> Process:
        """Run `ssh -L` or `ssh -D` on `client`, and return the process once it listens on 127.0.0.1:`port`.

        Args:
            target: For -L, the HOST:PORT to which the server connects.
        """
        command = [*self.client, "-N"]
        forwarding = f"127.0.0.1:{port}:{target}".removesuffix(":")
        process = self._peers.process(*client.command, *command, option, forwarding, f"root@{self._host.address}")
        _wait_listening(process, client, port)
        return process

    def socks_proxy(self, client: Host) -> str:
        """Run `ssh -D` on `client`, and return the URL of that SOCKS proxy."""
        self.forward(client, "-D", SOCKS_PORT)
        return f"socks5://127.0.0.1:{SOCKS_PORT}"
