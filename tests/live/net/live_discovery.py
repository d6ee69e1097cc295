"""LAN discovery and interface listing on the real kernel, in network namespaces."""

import shutil
import subprocess
import sys
from collections.abc import Iterator

import attrs
import pytest

from tests.live.netlab import Lab, available
from tests.live.processes import TIMEOUT, Host, Peers, TwistdPeer, python_environment

FIREWALL = """
table inet filter {
    chain input {
        type filter hook input priority 0; policy drop
        ct state established,related accept
        iif lo accept
        tcp dport 5050 accept
        udp dport 5050 accept
    }
}
"""


@pytest.fixture
def hosts() -> Iterator[list[Host]]:
    """Two hosts on one switch, without a gateway."""
    if why_not := available():
        pytest.skip(why_not)
    with Lab(hosts=2) as lab:
        yield [attrs.evolve(host, options=("--lan",)) for host in lab.hosts]


def ip(host: Host, *commands: str) -> None:
    """Run commands of iproute2 on a host."""
    subprocess.run([*host.command, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def assert_discovers(peers: Peers, host: Host, server: TwistdPeer) -> None:
    """Check that a new peer on a host finds the server without an address."""
    peers.peer("--ephemeral", "--port", "5050", host=host).wait("joined", peer=server.peer)


def test_lan_that_comes_up_after_many_bridges_is_discoverable(peers: Peers, hosts: list[Host]) -> None:
    """A server with more interfaces than one socket has multicast memberships is found."""
    ip(hosts[0], "address flush dev eth0")
    for n in range(22):
        ip(hosts[0], f"link add br{n} type bridge", f"address add 172.18.{n}.1/24 dev br{n}", f"link set br{n} up")
    server = peers.genesis(host=hosts[0])
    server.wait("ready")
    ip(hosts[0], f"address add {hosts[0].address}/24 dev eth0")
    assert_discovers(peers, hosts[1], server)


def test_interface_recreated_with_the_same_address_is_discoverable(peers: Peers, hosts: list[Host]) -> None:
    """The peer renews its multicast membership, although its list of addresses has not changed."""
    create = ("link add name lan type bridge", f"address add {hosts[0].address}/24 dev lan", "link set lan up")
    ip(hosts[0], "address flush dev eth0", *create, "link set eth0 master lan")
    server = peers.genesis(host=hosts[0])
    server.wait("ready")
    ip(hosts[0], "link delete lan", *create, "link set eth0 master lan")

    def is_member() -> bool:
        command = [*hosts[0].command, "ip", "maddress", "show", "dev", "lan"]
        return "239.255.50.50" in subprocess.run(command, capture_output=True, text=True, check=True).stdout

    server.wait_for(is_member, "it has joined the group again")
    assert_discovers(peers, hosts[1], server)


def test_firewalls_that_open_only_port_5050_allow_discovery(peers: Peers, hosts: list[Host]) -> None:
    """Two machines with the documented firewall rules find each other, and the log names the UDP socket."""
    if shutil.which("nft") is None:
        pytest.skip("nft is not installed (apt-get install nftables)")
    for host in hosts:
        subprocess.run([*host.command, "nft", "-f", "-"], input=FIREWALL, text=True, check=True)
    server = peers.peer("--genesis", "--port", "5050", host=hosts[0])
    assert_discovers(peers, hosts[1], server)
    assert "LAN discovery (UDP) starting on 5050" in server.output


def test_addresses_and_gateway_are_read_from_the_kernel(peers: Peers, hosts: list[Host]) -> None:
    """Secondary addresses are listed, and the gateway's MAC address is resolved although the ARP table is empty."""
    ours, gateway = hosts
    ip(gateway, "link set eth0 address 0a:00:00:00:00:01")
    ip(ours, "address add 10.99.0.77/24 dev eth0", f"route add default via {gateway.address}")
    program = (
        "from twisted_p2p.net import discovery, own_address\n"
        "while not (found := discovery.attached_lans())[0].gateway_mac: pass\n"
        "print(*own_address.own_addresses(), *found)"
    )
    printed = subprocess.check_output(
        [*ours.command, sys.executable, "-c", program], env=python_environment(peers.folder), text=True, timeout=TIMEOUT
    )
    lan = f"Lan(subnet='10.99.0.0/24', gateway='{gateway.address}', gateway_mac='0a:00:00:00:00:01')"
    assert printed == f"{ours.address} 10.99.0.77 {lan}\n"
