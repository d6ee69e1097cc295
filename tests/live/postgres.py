"""Runs a temporary PostgreSQL server on a Unix socket."""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.live.processes import TIMEOUT, wait_until


def _program(name: str) -> str:
    """Return the path of a program, or skip the test. Debian installs PostgreSQL's programs outside the PATH."""
    found = shutil.which(name) or next(map(str, sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))), None)
    if found is None:
        pytest.skip(f"{name} is not installed (apt-get install postgresql pgbouncer)")
    return found


def _user() -> str | None:
    """Return the user to run the server as, or None for the current user. PostgreSQL refuses to run as root."""
    if os.geteuid() != 0:
        return None
    for name in ("postgres", "nobody"):
        try:
            return pwd.getpwnam(name).pw_name
        except KeyError:
            continue
    pytest.skip("PostgreSQL does not run as root, and there is no other user")


def _accepts_connections(address: str) -> bool:
    import psycopg

    try:
        psycopg.connect(address).close()
    except psycopg.OperationalError:
        return False
    return True


class Postgres:
    """A PostgreSQL server that can be crashed and restarted."""

    def __init__(self) -> None:
        pytest.importorskip("psycopg", reason="the PostgreSQL driver is not installed: pip install psycopg[binary]")
        make, self._server, self._user = _program("initdb"), _program("postgres"), _user()
        # Avoid the test's folder: the server's user cannot enter it, and socket paths must be short.
        self.folder = Path(tempfile.mkdtemp(prefix="p2p-pg-"))
        if self._user is not None:
            shutil.chown(self.folder, self._user)
        options = ["--no-sync", "--auth=trust", "--username=p2p", "--encoding=UTF8", "--locale=C"]
        subprocess.run(
            [make, "-D", self.folder / "data", *options], check=True, user=self._user, capture_output=True, cwd="/"
        )
        self._process: subprocess.Popen[bytes] | None = None
        self._pooler: subprocess.Popen[bytes] | None = None
        self.start()

    @property
    def address(self) -> str:
        return f"postgresql://p2p@/postgres?host={self.folder}"

    def start(self) -> None:
        """Start the server, and wait until it accepts connections."""
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [self._server, "-D", self.folder / "data", "-k", self.folder, "-F", "-c", "listen_addresses="],
                user=self._user,
                stdout=log,
                stderr=log,
                cwd="/",
                start_new_session=True,
            )
        wait_until(lambda: _accepts_connections(self.address), "PostgreSQL to accept connections")

    def crash(self) -> None:
        """Simulate a crash with an immediate shutdown. The server runs recovery at its next start."""
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait(TIMEOUT)

    def pooler(self, database: str) -> str:
        """Start PgBouncer in transaction mode, and return the URL of `database` through it."""
        command = _program("pgbouncer")
        settings = self.folder / "pgbouncer.ini"
        settings.write_text(
            f"[databases]\n* = host={self.folder} user=p2p\n[pgbouncer]\nlisten_addr =\nlisten_port = 6432\n"
            f"unix_socket_dir = {self.folder}\nauth_type = any\npool_mode = transaction\n"
        )
        with (self.folder / "pooler.log").open("ab") as log:
            self._pooler = subprocess.Popen([command, settings], user=self._user, stdout=log, stderr=log, cwd="/")
        address = f"postgresql://p2p@/{database}?host={self.folder}&port=6432"
        wait_until(lambda: _accepts_connections(address), "PgBouncer to accept connections")
        return address

    def destroy(self) -> None:
        """Stop the server, and delete its files."""
        if self._pooler is not None:
            self._pooler.kill()
            self._pooler.wait(TIMEOUT)
        self.crash()
        shutil.rmtree(self.folder, ignore_errors=True)
