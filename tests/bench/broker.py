"""Runs a private NATS or Redis server, for the comparisons with them."""

import contextlib
import datetime
import ipaddress
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.live.processes import free_port, is_listening, wait_until

HOST = "127.0.0.1"
START_TIMEOUT = 30.0
"""Seconds that the server may take to start."""
NOT_INSTALLED = "NATS is not installed. Run `apt-get install nats-server` and `pip install nats-py`."


def find_server() -> str | None:
    """Return the path of `nats-server`. Debian installs it in /usr/sbin, which is only on root's PATH."""
    return shutil.which("nats-server", path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin"]))


def is_nats_installed() -> bool:
    """Return whether both the server and the Python client are installed."""
    return find_server() is not None and find_spec("nats") is not None


def nats_versions() -> str:
    """Return the versions of the server and of the Python client."""
    from importlib.metadata import version

    server = subprocess.run([str(find_server()), "--version"], check=True, capture_output=True, text=True)
    return f"nats-server {server.stdout.split()[-1].lstrip('v')}, nats-py {version('nats-py')}"


class Broker:
    """A running NATS server. As a context manager, it stops the server on exit.

    Args:
        tls: Whether clients must use TLS. They verify the server against the file `certificate`.
        jetstream: Whether to enable JetStream, which stores messages on disk.
        folder: The parent directory of the server's files.
        address, prefix: The address to listen on, and the command that runs the server on the host with that address.

    Raises:
        RuntimeError: NATS is not installed, or the server did not start.
    """

    def __init__(
        self,
        tls: bool = False,
        jetstream: bool = False,
        folder: str | None = None,
        address: str = HOST,
        prefix: Sequence[str] = (),
    ) -> None:
        if not is_nats_installed():
            raise RuntimeError(NOT_INSTALLED)
        self._folder = tempfile.TemporaryDirectory(dir=folder)
        root = Path(self._folder.name)
        self.certificate, key, log = root / "certificate.pem", root / "key.pem", root / "server.log"
        command = [*prefix, str(find_server()), "--addr", address, "--port", "-1"]  # -1 selects a free port
        if tls:
            write_certificate(self.certificate, key, address)
            command += ["--tls", "--tlscert", str(self.certificate), "--tlskey", str(key)]
        if jetstream:
            command += ["--jetstream", "--store_dir", str(root)]
        with log.open("w", encoding="utf-8") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=output)
        try:
            self.port = self._wait_for_port(log)
        except BaseException:
            self.stop()
            raise
        self.url = f"nats://{address}:{self.port}"

    def _wait_for_port(self, log: Path) -> int:
        deadline = time.monotonic() + START_TIMEOUT
        while self.process.poll() is None and time.monotonic() < deadline:
            if found := re.search(r"client connections on \S+:(\d+)\n", log.read_text(encoding="utf-8")):
                return int(found[1])
            time.sleep(0.02)
        raise RuntimeError(f"nats-server did not start:\n{log.read_text(encoding='utf-8')}")

    def __enter__(self) -> Broker:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Kill the server, and delete its files."""
        self.process.kill()
        self.process.wait()
        self._folder.cleanup()


@contextlib.contextmanager
def redis_server(folder: str, *options: str) -> Iterator[int]:
    """Run Redis without snapshots in `folder`, and yield its port."""
    port = free_port()
    command = ["redis-server", "--bind", HOST, "--port", str(port), "--save", "", *options]
    with subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: is_listening(port), "Redis")
            yield port
        finally:
            process.kill()


def write_certificate(certificate: Path, key_file: Path, address: str = HOST) -> None:
    """Write a self-signed certificate for `address`, and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, address)])
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))])
    signed = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    certificate.write_bytes(signed.public_bytes(pem))
    key_file.write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
