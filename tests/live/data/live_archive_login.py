"""The archive's connection to a real PostgreSQL server: login, settings from the URL, and reconnection."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.live.postgres import Postgres
from tests.nodes.archive.test_database import US, bundle
from twisted_p2p.nodes.archive.database import DatabaseUnavailable, open_database
from twisted_p2p.nodes.archive.drivers import driver_of

pytestmark = pytest.mark.xdist_group("archive_login")


def query(postgres: Postgres, statement: str) -> list[Any]:
    """Run a statement as the superuser, and return its rows."""
    with contextlib.closing(driver_of(postgres.address).connect()) as connection:
        result = connection.execute(statement)
        return list(result.fetchall()) if result.description else []


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    """A server on which the user ann needs the password "example"."""
    server = Postgres()
    try:
        query(server, "CREATE ROLE ann LOGIN PASSWORD 'example'")
        server.crash()
        (server.folder / "data" / "pg_hba.conf").write_text("local all ann scram-sha-256\nlocal all all trust\n")
        server.start()
        yield server
    finally:
        server.destroy()


def test_group_readable_systemd_credential_is_used_as_passfile(
    postgres: Postgres, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The archive logs in with a credential of mode 0440. Elsewhere, libpq still ignores such a file."""
    passfile = tmp_path / "pgpass"
    passfile.write_text("*:*:postgres:ann:example\n")
    passfile.chmod(0o440)
    driver = driver_of(f"{postgres.address.replace('p2p@', 'ann@')}&passfile={passfile}")
    with pytest.raises(driver.errors, match="no password supplied"):
        driver.connect()
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path))
    with contextlib.closing(driver.connect()) as connection:
        assert connection.execute("SELECT current_user").fetchone() == ("ann",)


def test_url_parameters_override_the_defaults(postgres: Postgres) -> None:
    """The archive's own name and timeout apply only if the URL sets none."""
    for parameters, expected in (("", ("p2p archive", "10")), ("&application_name=x&connect_timeout=77", ("x", "77"))):
        with contextlib.closing(driver_of(postgres.address + parameters).connect()) as connection:
            [name] = connection.execute("SHOW application_name").fetchone()
            assert (name, connection.info.get_parameters()["connect_timeout"]) == expected


def test_closed_idle_connection_is_replaced_without_an_error(postgres: Postgres) -> None:
    """A server that closes idle connections causes no warning. A server that is down still does."""
    with contextlib.closing(open_database(f"{postgres.address}&application_name=idle", "p2p")) as archive:
        archive.write(US, [bundle(1, "one")], 1)
        others = "FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
        assert (True,) in query(postgres, f"SELECT pg_terminate_backend(pid, 60000) {others}")
        archive.write(US, [bundle(2, "two")], 2, since=1)
        assert archive.page(0, 1_000_000).total == 2
        postgres.crash()
        with pytest.raises(DatabaseUnavailable):
            archive.cursor_of(US)
        postgres.start()
