"""Emulates a small Internet on one machine: public hosts, and private networks behind NAT routers.

Each host and each router is a network namespace. The routers use nftables for NAT, and drop incoming connections.
Public hosts are at 198.51.100.1, .2, …, the first router is at 198.51.100.101, and the machines in every private
network are at 192.168.7.2, .3, …. Requires root, iproute2 and nftables.

    with NatLab(public=1, machines=[1, 1, 3]) as lab:
        peers.peer("--genesis", "--open", host=lab.public[0])
        peers.peer("--join", f"{lab.public[0].address}:5050", host=lab.lans[0][0])
        lab.cut(2)
        lab.reconnect(2)
"""

import atexit
import os
import shutil
import subprocess
import time
from collections.abc import Sequence

from tests.live.netlab import NoLab, error_text, ip, remove, remove_leftovers
from tests.live.processes import Host

PREFIX = "p2phome"
PORT = 5050
_NETWORK, _LAN = "198.51.100", "192.168.7"
_ROUTER = """
table ip p2p {
    chain leaving { type nat hook postrouting priority 100; oifname "eth0" masquerade; }
    chain coming { type nat hook prerouting priority -100; }
    chain here { type filter hook input priority 0; iifname "eth0" ct state new drop; }
    chain passing {
        type filter hook forward priority 0;
        iifname "eth0" ct state new ct status & dnat == 0 drop;
    }
}
"""


def available() -> str:
    """Return the reason why a NAT lab cannot be created here, or "" if it can."""
    try:
        with NatLab(public=0, machines=[1]):
            return ""
    except NoLab as error:
        return str(error)


class NatLab:
    """A context manager that creates the hosts and routers.

    Args:
        public: The number of publicly reachable hosts.
        machines: The number of machines in each private network.
        network: The first three numbers of the public addresses, if not the default. No packet leaves the lab.

    Raises:
        NoLab: On entry, if a permission or a required program is missing.
    """

    def __init__(self, public: int, machines: Sequence[int], network: str = "") -> None:
        self._network = network or _NETWORK
        self._prefix = f"{PREFIX}{os.getpid()}-"
        self._made: list[str] = []
        self.public = [self._host(f"p{n}", f"{self._network}.{n}") for n in range(1, public + 1)]
        """The public hosts. Peers there get the host's address as --interface."""
        self.lans = [
            [Host(f"{_LAN}.{n + 2}", self._command(f"h{lan}-{n}")) for n in range(count)]
            for lan, count in enumerate(machines)
        ]
        """The machines of each private network. Peers there get no extra options."""

    def _command(self, name: str) -> tuple[str, ...]:
        return "ip", "netns", "exec", self._prefix + name

    def _host(self, name: str, address: str) -> Host:
        return Host(address, self._command(name), ("--interface", address))

    def __enter__(self) -> NatLab:
        if os.geteuid() != 0:
            raise NoLab("network namespaces need root")
        if shutil.which("nft") is None:
            raise NoLab("nft is not installed (apt-get install nftables)")
        remove_leftovers(PREFIX)
        atexit.register(self._remove)
        try:
            self._bridge("net")
            for number, host in enumerate(self.public, 1):
                self._plug(f"p{number}", host.address, "net")
            for number, lan in enumerate(self.lans):
                self._build(number, [host.address for host in lan])
        except (OSError, subprocess.CalledProcessError) as error:
            self._remove()
            raise NoLab(f"cannot create the NAT network here: {error_text(error)}") from error
        return self

    def __exit__(self, *_: object) -> None:
        """Kill the processes that still run on the hosts, and remove the namespaces."""
        self._remove()

    # --- routers

    inner = f"{_LAN}.1"
    """The LAN address of every router."""

    def router(self, home: int) -> str:
        """Return the public address of a private network's router."""
        return f"{self._network}.{101 + home}"

    def on_router(self, home: int) -> tuple[str, ...]:
        """Return the command prefix that runs a program on a private network's router."""
        return self._command(f"r{home}")

    def forward(self, home: int, machine: int = 0, port: int = PORT) -> None:
        """Forward a router's port to a machine."""
        to = f"{self.lans[home][machine].address}:{port}"
        rule = f'iifname "eth0" tcp dport {port} dnat to {to}'
        ip(*self.on_router(home)[1:], "nft", "add", "rule", "ip", "p2p", "coming", *rule.split())

    def make_symmetric(self, home: int) -> None:
        """Make a router a symmetric NAT, which picks a random source port for each connection."""
        nft = self.on_router(home)[1:]
        ip(*nft, "nft", "add chain ip p2p first { type nat hook postrouting priority 99; }")
        ip(*nft, "nft", "add", "rule", "ip", "p2p", "first", "oifname", "eth0", "masquerade", "random")

    def forget_idle(self, home: int, seconds: int) -> None:
        """Make a router forget a TCP connection for good once it has been idle for `seconds`."""
        prefix = "net.netfilter.nf_conntrack_tcp"
        ip(*self.on_router(home)[1:], "sysctl", "-qw", f"{prefix}_timeout_established={seconds}", f"{prefix}_loose=0")

    def cut(self, home: int) -> None:
        """Disconnect a router from the Internet."""
        ip("-n", f"{self._prefix}r{home}", "link", "set", "eth0", "down")

    def reconnect(self, home: int) -> None:
        """Reconnect a router to the Internet."""
        ip("-n", f"{self._prefix}r{home}", "link", "set", "eth0", "up")

    def drop_packets(self, home: int, seconds: float) -> None:
        """Make a router drop all packets for a time. Unlike after `cut`, it keeps its port mappings."""
        nft = *self.on_router(home)[1:], "nft"
        ip(*nft, "add chain ip p2p outage { type filter hook forward priority -1; policy drop; }")
        time.sleep(seconds)
        ip(*nft, "delete chain ip p2p outage")

    # --- set-up

    def _space(self, name: str) -> str:
        space = self._prefix + name
        ip("netns", "add", space)
        self._made.append(space)
        ip("-n", space, "link", "set", "lo", "up")
        return space

    def _bridge(self, name: str) -> None:
        """Create a switch in its own namespace."""
        space = self._space(name)
        ip("-n", space, "link", "add", "br0", "type", "bridge", "stp_state", "0", "forward_delay", "0")
        ip("-n", space, "link", "set", "br0", "up")

    def _plug(self, name: str, address: str, bridge: str) -> str:
        """Create a host or router on the public network, and return its namespace."""
        space = self._space(name)
        self._wire(space, "eth0", address, self._prefix + bridge, f"to-{name}")
        ip("-n", self._prefix + bridge, "link", "set", f"to-{name}", "master", "br0")
        return space

    def _wire(self, space: str, device: str, address: str, other: str, name: str) -> None:
        """Create a veth pair from `device` in `space`, which gets `address`, to the interface `name` in `other`."""
        ip("-n", space, "link", "add", device, "type", "veth", "peer", "name", name, "netns", other)
        ip("-n", space, "address", "add", f"{address}/24", "dev", device)
        ip("-n", space, "link", "set", device, "up")
        ip("-n", other, "link", "set", name, "up")

    def _build(self, home: int, addresses: Sequence[str]) -> None:
        """Create a router and the machines behind it."""
        router = self._plug(f"r{home}", self.router(home), "net")
        ip("-n", router, "link", "add", "lan", "type", "bridge", "stp_state", "0", "forward_delay", "0")
        ip("-n", router, "address", "add", f"{_LAN}.1/24", "dev", "lan")
        ip("-n", router, "link", "set", "lan", "up")
        for number, address in enumerate(addresses):
            machine = self._space(f"h{home}-{number}")
            self._wire(machine, "eth0", address, router, f"lan{number}")
            ip("-n", router, "link", "set", f"lan{number}", "master", "lan")
            ip("-n", machine, "route", "add", "default", "via", f"{_LAN}.1")
        ip("netns", "exec", router, "sysctl", "-qw", "net.ipv4.ip_forward=1")
        command = ["ip", "netns", "exec", router, "nft", "-f", "-"]
        subprocess.run(command, input=_ROUTER, text=True, check=True, capture_output=True)

    def _remove(self) -> None:
        atexit.unregister(self._remove)
        while self._made:
            remove(self._made.pop())
