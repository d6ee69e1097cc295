"""Puppets behind NAT, whose records state that they cannot be dialled."""

from collections.abc import Iterable

import msgspec

from tests.core.puppet import Line, Puppet, Stage
from twisted_p2p.core import wire
from twisted_p2p.core.directory.reachability_format import LEVEL, behind_nat, encode_reachability
from twisted_p2p.core.wire import Record


class NATPuppet(Puppet):
    """A scripted remote peer behind its own NAT.

    Attributes:
        relays: The ids of its relays.
        router: Its public address.
        level: Its protocol level.
    """

    def __init__(self, number: int, *relays: str) -> None:
        super().__init__(number)
        self.address = ("192.168.7.2", 5050)
        self.relays: Iterable[str] = relays
        self.router = f"20.{number}.1.1"
        self.level = LEVEL

    def record(self, life: int = 1, state: str = "alive", address: tuple[str, int] | None = None) -> Record:
        """Return its signed record, which names its relays."""
        more = encode_reachability(behind_nat(self.relays, self.router)).replace(f"p2p={LEVEL}", f"p2p={self.level}")
        record = msgspec.structs.replace(super().record(life, state, address), more=more)
        return msgspec.structs.replace(record, sig=self.signer.sign(record.signed_bytes(self.network)))


def befriend(stage: Stage, puppet: Puppet, host: str, urgent: bool = True) -> Line:
    """Connect the puppet from `host`, make it a neighbour, and announce its record."""
    line = stage.meet(puppet, baseline=False, host=host)
    assert line.become_neighbour(urgent)
    line.go_live()
    line.send(wire.JoinedInNetwork(puppet.record()))
    return line
