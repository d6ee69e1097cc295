"""A relay, a home machine and a laptop, set up from the guide to tunnels, and the events of their network."""

import os
import shlex
import signal
import subprocess
import sys
import time

from tests.live.manual.live_recipes import finish, shown
from tests.live.natlab import NatLab
from tests.live.processes import Peers, Process

ROUTERS = {"home": 0, "laptop": 1}


class RoamingNetwork:
    """Runs the guide's recipe in a lab with one public host and two homes. Each machine has its own home directory.

    Args:
        changes: Replaces text in the guide's files.
    """

    def __init__(self, peers: Peers, lab: NatLab, changes: dict[str, str] | None = None) -> None:
        self.peers, self.lab, self.running = peers, lab, dict[str, Process]()
        self.hosts = {"relay": lab.public[0], "home": lab.lans[0][0], "laptop": lab.lans[1][0]}
        self._changes = {"relay.example.org": lab.public[0].address, **(changes or {})}
        self._last_address = 150
        (home := peers.folder / "relay").joinpath("p2p").mkdir(parents=True)
        make_key = shown("tunnels", "openssl rand").splitlines()[0]
        subprocess.run(["sh", "-ec", make_key], env=os.environ | {"HOME": str(home)}, check=True)
        self._install("relay", "genesis = true")
        for who, line in zip(ROUTERS, shown("tunnels", "invite home").splitlines(), strict=True):
            self._changes[f"{who.upper()}_INVITATION"] = finish(self.run("relay", line)).strip()
        for who in ROUTERS:
            self._install(who, f"{who.upper()}_INVITATION")

    def _install(self, who: str, mark: str) -> None:
        text = shown("tunnels", mark)
        for old, new in self._changes.items():
            text = text.replace(old, new)
        (file := self.peers.folder / who / "p2p/peer.toml").parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, encoding="utf-8")
        file.chmod(0o600)
        self.boot(who)

    def run(self, who: str, line: str) -> Process:
        """Start a `p2p` command of the guide or its unit."""
        words = [word.replace("~", str(self.peers.folder / who)) for word in shlex.split(line.replace("%h", "~"))]
        command = *self.hosts[who].command, sys.executable, "-m", "twisted_p2p", *words[1:]
        return self.peers.process(*command, stdin=subprocess.DEVNULL)

    def status(self, who: str) -> str:
        return finish(self.run(who, "p2p status --config ~/p2p/peer.toml"))

    def boot(self, who: str) -> None:
        """Start the command of the unit, and wait until the peer listens."""
        self.running[who] = self.run(who, shown("tunnels", "ExecStart=").split("ExecStart=")[1].splitlines()[0])
        self.running[who].wait_output("is up")

    def _shell(self, prefix: tuple[str, ...], script: str) -> None:
        subprocess.run([*prefix, "sh", "-ec", script], check=True, capture_output=True)

    # --- events

    def renumber(self, who: str = "home") -> None:
        """Give a router a new public address, which also ends its mappings."""
        self._last_address += 1
        address = f"{self.lab.router(0).rpartition('.')[0]}.{self._last_address}"
        self._shell(self.lab.on_router(ROUTERS[who]), f"ip -4 addr flush dev eth0; ip addr add {address}/24 dev eth0")

    def change_wifi(self) -> None:
        """Give the laptop new private and public addresses."""
        lan = self.hosts["laptop"].address.rpartition(".")[0]
        script = f"ip -4 addr flush dev eth0; ip addr add {lan}.{self._last_address}/24 dev eth0"
        self._shell(self.hosts["laptop"].command, f"{script}; ip route add default via {lan}.1")
        self.renumber("laptop")

    def lose_address(self, who: str, seconds: float, returns_elsewhere: bool) -> None:
        """Remove a machine's address and its routes, as the loss of the Wi-Fi does, and then restore or replace it."""
        host = self.hosts[who]
        self._shell(host.command, "ip -4 addr flush dev eth0")
        time.sleep(seconds)
        lan, address = host.address.rpartition(".")[0], host.address
        if returns_elsewhere:
            self.renumber(who)
            address = f"{lan}.{self._last_address}"
        self._shell(host.command, f"ip addr add {address}/24 dev eth0; ip route add default via {lan}.1")

    def reject_packets(self, who: str, seconds: float) -> None:
        """Make a router respond to all TCP packets with resets, in both directions."""
        router, chain = self.lab.on_router(ROUTERS[who]), "chain ip p2p rejecting"
        rules = "type filter hook forward priority -1; meta l4proto tcp reject with tcp reset;"
        self._shell(router, f"nft 'add {chain} {{ {rules} }}'")
        time.sleep(seconds)
        self._shell(router, f"nft flush {chain}")

    def kill(self, who: str) -> None:
        """Kill a peer while its router holds back data. Any that arrived during the exit would cause a TCP reset."""
        router, chain = self.lab.on_router(ROUTERS[who]), "chain ip p2p killing"
        rules = f"type filter hook forward priority -1; ip daddr {self.hosts[who].address} tcp flags & psh != 0 drop;"
        self._shell(router, f"nft 'add {chain} {{ {rules} }}'")
        self.running[who].wait_idle()
        self.running[who].stop(signal.SIGKILL)
        self._shell(router, f"nft flush {chain}")

    def restart_relay(self, delay: float = 0.0) -> None:
        """Stop the relay, and start it again after `delay` seconds."""
        self.running["relay"].stop()
        time.sleep(delay)
        self.boot("relay")

    def outage(self, seconds: float = 35) -> None:
        self.lab.drop_packets(ROUTERS["laptop"], seconds)

    def sleep(self, seconds: float = 40) -> None:
        """Suspend the laptop's peer, and wake it in another network."""
        self.running["laptop"].send_signal(signal.SIGSTOP)
        self.outage(seconds)
        self.change_wifi()
        self.running["laptop"].send_signal(signal.SIGCONT)

    def allow_punching(self) -> None:
        """Undo `make_symmetric` for the laptop's router."""
        self._shell(self.lab.on_router(ROUTERS["laptop"]), "nft flush chain ip p2p first")
