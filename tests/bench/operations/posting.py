"""Posts and their receipts, beside broadcasts of the same records, between two peers with data directories."""

from __future__ import annotations

from tests.bench.operations.programs import start_peer
from tests.bench.operations.trial import CPU, TIMEOUT, WALL, Trial, take
from twisted_p2p import Network

BURST, SINGLE = 50_000, 200
AT_SENDER, AT_RETURN, CONFIRMED = "post in a burst, at the sender", "catching up on posts", "a post and its receipt"


def measure(trial: Trial) -> None:
    records = trial.inputs.records(trial.scaled(BURST))
    singles = records[: trial.scaled(SINGLE)]
    server = start_peer(trial, "server")
    device = start_peer(trial, "device", join=server.port)
    recipient = device.id
    device.stop()
    with trial.timed("broadcast in a burst, at the sender", len(records)):
        for record in records:
            server.broadcast(record, "readings")
        server.when_written()
    if not hasattr(Network, "post"):
        for operation, size in (AT_SENDER, len(records)), (AT_RETURN, len(records)), (CONFIRMED, len(singles)):
            trial.report(operation, CPU, size, None)
        return
    with trial.timed(AT_SENDER, len(records)):
        for record in records:
            last = server.post(recipient, record, "commands")
        server.when_written()
    device = start_peer(trial, "device")
    with device.subscribe("commands", timeout=TIMEOUT) as commands, trial.timed(AT_RETURN, len(records)):
        device.join_network(*server.address)
        take(commands, len(records))
        assert server.who_has(last, TIMEOUT).has == (recipient,)
    with trial.timed(CONFIRMED, len(singles), WALL):
        for record in singles:
            assert server.who_has(server.post(recipient, record, "commands"), TIMEOUT).has == (recipient,)
