"""Posts and their receipts, beside broadcasts of the same records, between two peers with data directories."""

from typing import Any

from tests.bench.operations.inputs import batches
from tests.bench.operations.programs import Daemon, start_peer
from tests.bench.operations.sending import BATCH, send_lines
from tests.bench.operations.trial import CPU, TIMEOUT, WALL, Trial, take
from twisted_p2p import Network

BURST, SINGLE, BLOBS = 50_000, 200, 500
AT_SENDER, AT_RETURN, CONFIRMED = "post in a burst, at the sender", "catching up on posts", "a post and its receipt"

LARGE, OVER_HTTP, AS_LINES = "post of 64 KiB, at both ends", "POST 1,000 with store", "p2p send --lines --store"


def measure_interfaces(trial: Trial, recipient: str, records: list[Any], join: str) -> None:
    daemon = Daemon(trial, "a", "--join", join, "--history", "none")
    with trial.timed(OVER_HTTP, len(records)):
        for batch in batches(records, BATCH):
            daemon.call("POST", "/api/messages", {"values": batch, "to": recipient, "store": True})
    trial.inputs.write_lines("lines", len(records))
    with trial.timed(AS_LINES, len(records), WALL):
        send_lines("--to", recipient, "--store")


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
        sizes = dict.fromkeys([AT_SENDER, AT_RETURN, OVER_HTTP, AS_LINES], BURST) | {CONFIRMED: SINGLE, LARGE: BLOBS}
        for operation, size in sizes.items():
            trial.report(operation, CPU, trial.scaled(size), None)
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
    blobs = [trial.inputs.random.randbytes(65_536) for _ in range(trial.scaled(BLOBS))]
    with device.subscribe("images", timeout=TIMEOUT) as images, trial.timed(LARGE, len(blobs)):
        for blob in blobs:
            server.post(recipient, blob, "images")
        take(images, len(blobs))
    device.stop()
    measure_interfaces(trial, recipient, records, "{}:{}".format(*server.address))
