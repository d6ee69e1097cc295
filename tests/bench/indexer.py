"""Benchmark the start of an indexer: what `all_messages(after=offsets)` downloads, and its CPU time.

    python -m tests.bench.indexer [--messages 100000] [--log-bytes 268435456]

An SQLite archive has one signed message of 100 bytes per bundle, from senders that take turns. Each row is a reader in
a process of its own. It counts the bytes that its links receive, and its CPU time, from the call until it has read
everything and has switched to its log. In the last row, the reader's data directory has a full log.
"""

import argparse
import contextlib
import json
import os
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.bench.meters import machine
from twisted_p2p import LAN, Message, Network
from twisted_p2p.core.actions import offset_after, stream_key
from twisted_p2p.core.wire import bundle_bytes, bundle_line
from twisted_p2p.nodes.archive.database import open_sqlite
from twisted_p2p.nodes.codec.messages import MessageEncoder
from twisted_p2p.store.datadir import DataDir
from twisted_p2p.store.identity import Ed25519Signer
from twisted_p2p.store.log.sqlite_log import SqliteLog

ROOT = Path(__file__).resolve().parents[2]
NAME = "bench"
EPOCH = int(time.time() * 1000)


def fill_archive(path: Path, messages: int, streams: int, first_seq: int = 1) -> list[Message]:
    """Create an archive's database, and return its bundles in order."""
    signers, encoder = [Ed25519Signer.from_seed(os.urandom(32)) for _ in range(streams)], MessageEncoder(10**6, 10**6)
    bundles = []
    for number in range(messages):
        signer, seq = signers[number % streams], first_seq + number // streams
        body = b"[%b]" % encoder.groups([encoder.prepare(os.urandom(50).hex(), 5.0)])[0]
        signature = signer.sign(bundle_bytes(NAME, signer.peer, EPOCH, seq, body))
        bundles.append(Message(bundle_line(signer.peer, EPOCH, seq, signature, body), 0.0, signer.peer, EPOCH, seq, ""))
    open_sqlite(str(path), NAME).is_new()  # creates the tables
    # Readers use only the signed lines, and the rows of the messages would take most of the benchmark's time.
    with contextlib.closing(sqlite3.connect(path)) as database, database:
        rows = [(number, each.origin, EPOCH, each.seq, each.value) for number, each in enumerate(bundles, 1)]
        database.executemany("INSERT INTO p2p_bundles (number, origin, epoch, seq, line) VALUES (?, ?, ?, ?, ?)", rows)
        database.execute("UPDATE p2p_archive SET last = ?, audience = 'public'", (messages,))
    return bundles


def fill_log(folder: Path, last: list[Message], count: int) -> None:
    """Give a stopped peer the position after the `last` bundle of each stream, and `count` bundles up to it.

    These repeat the last line. No peer verifies them, because all peers get the same positions.
    """
    data_dir = DataDir.open(folder)
    log = data_dir.log(LAN, "OFF")
    log.load()
    for back in reversed(range(count)):
        for each in last:
            log.append((each.origin, EPOCH), each.seq - back, each.value, time.time())
        if back % 250 == 0:
            log.commit()
    for each in last:
        log.move((each.origin, EPOCH), each.seq + 1)
    log.commit()
    log.close()
    data_dir.close()


@contextlib.contextmanager
def run_archive(path: Path) -> Iterator[str]:
    """Run an archive in a network of its own, and yield the address of a member."""
    with Network(network=NAME, genesis=True, data_dir=f"{path}.genesis") as genesis:
        address = f"127.0.0.1:{genesis.port}"
        words = ["archive", f"sqlite:///{path}", "--network", NAME, "--data-dir", f"{path}.peer", "--join", address]
        with open(f"{path}.log", "wb") as output:
            process = subprocess.Popen([sys.executable, "-m", "twisted_p2p", *words], cwd=ROOT, stderr=output)
        try:
            while not (genesis.peers and b"Archiving all messages" in Path(output.name).read_bytes()):
                assert process.poll() is None, Path(output.name).read_text(encoding="utf-8")
                time.sleep(0.1)
            yield address
        finally:
            process.terminate()
            process.wait()


def read(job: dict[str, Any]) -> dict[str, Any]:
    """Read the rest of the history in this process, and return the counts."""
    from twisted_p2p.nodes.archive import history_reader  # noqa: F401  # its import is no cost of reading

    entries, scanned = SqliteLog.entries, list[int]()

    def count_entries(log: SqliteLog, after: int, max_bytes: int) -> Any:
        found = entries(log, after, max_bytes)
        scanned.append(len(found))
        return found

    with Network(network=NAME, data_dir=job["data_dir"]) as peer:
        peer.join_network(job["address"])
        shell = vars(peer)["_Network__peer"].current().node.shell
        SqliteLog.entries = count_entries
        # The node searches the entries that `fill_log` has added for dictionary writes, once.
        is_scanning = job["data_dir"] is not None
        while is_scanning:
            scanned.clear()
            time.sleep(1)
            is_scanning = bool(scanned)
        received, began = shell.tally.bytes_in, time.process_time()
        count = sum(isinstance(item, Message) for item in peer.all_messages(after=job["offsets"], timeout=0))
        cpu, received = time.process_time() - began, shell.tally.bytes_in - received
        return {"count": count, "cpu": cpu, "bytes": received, "scanned": sum(scanned), "log": shell.core.log.size}


def measure(address: str, bundles: list[Message], missed: int, data_dir: Path | None = None) -> dict[str, Any]:
    """Run a reader that has processed all but the last `missed` bundles."""
    offsets = {stream_key(each.origin, EPOCH): offset_after(each.seq) for each in bundles[: len(bundles) - missed]}
    job = json.dumps({"address": address, "offsets": offsets, "data_dir": data_dir and str(data_dir)})
    command = [sys.executable, "-m", "tests.bench.indexer", "--read"]
    result = json.loads(
        subprocess.run(command, input=job, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    )
    assert result["count"] == missed, f"expected {missed} messages, received {result['count']}"
    return dict(result)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=100_000, help="archived messages [default: 100000]")
    parser.add_argument("--log-bytes", type=int, default=LAN.retention_bytes, help="size of the full log")
    parser.add_argument("--read", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.read:
        print(json.dumps(read(json.load(sys.stdin))))
        return
    messages, hundredth, rows = options.messages, options.messages // 100, {}
    with tempfile.TemporaryDirectory() as name:
        many, few, reader = Path(name, "many.sqlite"), Path(name, "few.sqlite"), Path(name, "reader")
        bundles = fill_archive(many, messages, hundredth)
        with run_archive(many) as address:
            replay = rows[f"all missed, of {hundredth:,} streams"] = measure(address, bundles, messages)
            rows[f"{hundredth:,} missed, of {hundredth:,} streams"] = measure(address, bundles, hundredth)
            rows[f"none missed, of {hundredth:,} streams"] = measure(address, bundles, 0)
        logged = min(LAN.retention_count, options.log_bytes // (len(bundles[-1].value) + 5)) // 4
        bundles = fill_archive(few, messages, 4, first_seq=logged)
        with run_archive(few) as address:
            rows["none missed, of 4 streams"] = measure(address, bundles, 0)
            measure(address, bundles, 0, reader)  # it becomes a member
        for folder, count in (reader, logged), (Path(f"{few}.genesis"), 0), (Path(f"{few}.peer"), 0):
            fill_log(folder, bundles[-4:], count)
        with run_archive(few) as address:
            full = measure(address, bundles, 0, reader)
            rows[f"the same, with a log of {full['log'] / 1e6:,.0f} MB"] = full
    print(machine())
    print(f"| with {messages:,} archived messages | download | CPU time | of a full replay | log entries read |")
    print("| --- | --- | --- | --- | --- |")
    for title, row in rows.items():
        share = f"{row['cpu'] / replay['cpu'] * 100:.1f} %"
        print(f"| {title} | {row['bytes'] / 1000:,.0f} kB | {row['cpu']:.2f} s | {share} | {row['scanned']:,} |")


if __name__ == "__main__":
    main()
