"""A minimal PCP server (RFC 6887) that runs on a `NatLab` router and maps ports with nftables.

    python router.py ADDRESS PUBLIC-ADDRESS

For each line on standard input, it announces a restart to the private network. After the line "shift", it maps
the port above the client's own.
"""

import socket
import struct
import subprocess
import sys
import threading


def announce(listening: socket.socket, is_shifted: threading.Event) -> None:
    """Multicast an unsolicited ANNOUNCE response for each line on standard input."""
    for line in sys.stdin:
        if line.strip() == "shift":
            is_shifted.set()
        listening.sendto(struct.pack("!BBxBII12x", 2, 0x80, 0, 0, 0), ("224.0.0.1", 5350))


def main(own: str, public: str) -> None:
    """Grant every mapping request. A lifetime of 0 removes the mapping."""
    listening = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    listening.bind((own, 5351))
    listening.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(own))
    is_shifted = threading.Event()
    threading.Thread(target=announce, args=(listening, is_shifted), daemon=True).start()
    print("ready", flush=True)
    while True:
        request, client = listening.recvfrom(1100)
        lifetime = struct.unpack_from("!I", request, 4)[0]
        inner, outer = struct.unpack_from("!HH", request, 40)
        outer = inner + 1 if is_shifted.is_set() else outer
        subprocess.run(["nft", "flush", "chain", "ip", "p2p", "coming"], check=True)
        if lifetime:
            rule = f'iifname "eth0" tcp dport {outer} dnat to {client[0]}:{inner}'
            subprocess.run(["nft", "add", "rule", "ip", "p2p", "coming", *rule.split()], check=True)
        print("opened" if lifetime else "closed", outer, flush=True)
        head = struct.pack("!BBxBII12x", 2, 0x81, 0, lifetime, 1)
        host = b"\0" * 10 + b"\xff\xff" + socket.inet_aton(public)
        listening.sendto(head + request[24:42] + struct.pack("!H", outer) + host, client)


if __name__ == "__main__":
    main(*sys.argv[1:])
