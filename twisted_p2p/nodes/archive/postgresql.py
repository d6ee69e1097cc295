"""Parses a PostgreSQL URL without disclosing its password, and opens connections to it."""

import contextlib
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from twisted_p2p.nodes.archive.schema import DATABASE_TIMEOUT
from twisted_p2p.store.user_files import open_user_file

_URL = re.compile(r"\w+://(?:(?P<user>[^@/]*)@)?(?P<location>[^?]*)")
"""Splits a URL as libpq does. Unlike in urllib, the user part ends at the first @, and may contain ? and #."""
_PASSWORD_PARAMETER = re.compile(r"password\s*=", re.IGNORECASE)
_ENCODING_ADVICE = "Percent-encode special characters in a password (@ is %40, / is %2F, & is %26), or use ~/.pgpass."
_DEFAULTS = {
    "fallback_application_name": "p2p archive",
    # These detect an unreachable server within a minute.
    "keepalives_idle": 20,
    "keepalives_interval": 10,
    "keepalives_count": 3,
    "tcp_user_timeout": 50_000,
}


def parse_url(url: str) -> tuple[str, dict[str, Any]]:
    """Return a display name for the database, and the URL's libpq parameters.

    In a malformed URL, libpq takes pieces of the password for the host, port, database or a parameter. So the error
    quotes nothing from a URL that may contain a password.

    Raises:
        ValueError: the URL is malformed or ambiguous.
    """
    parts = _URL.match(url)
    assert parts is not None  # the caller has checked the scheme
    has_user_password = ":" in url.partition("://")[2].rpartition("@")[0]
    try:
        parameters = conninfo_to_dict(url)
    except UnicodeError:
        raise ValueError(f"it is not valid UTF-8. {_ENCODING_ADVICE}") from None
    except psycopg.Error as error:
        reason = " ".join(str(error).split())
        if has_user_password or _PASSWORD_PARAMETER.search(url):
            # libpq describes the mistake first, and then quotes the input.
            description = re.split(r"[^\w /-]", reason, maxsplit=1)[0].strip()
            raise ValueError(f"{description}. {_ENCODING_ADVICE}") from None
        raise ValueError(f"{reason}.") from None
    if _PASSWORD_PARAMETER.search(parts[0]):
        raise ValueError("parameters must follow the database name, as in postgresql://HOST/NAME?password=...")
    if "@" in (parts["location"] if has_user_password else parts["location"].partition("/")[0]):
        raise ValueError(f"the host or database name contains an @. {_ENCODING_ADVICE}")
    if str(parameters.get("port") or "").strip("0123456789,"):
        raise ValueError(f"the port is not a number. {_ENCODING_ADVICE}")
    return f"postgresql://{parts['location']}", parameters


def connect(parameters: dict[str, Any]) -> psycopg.Connection[Any]:
    """Open a connection in autocommit mode. The URL's `parameters` override the defaults. Raises psycopg.Error."""
    settings: dict[str, Any] = {**_DEFAULTS, **parameters, "client_encoding": "UTF8"}
    if "PGCONNECT_TIMEOUT" not in os.environ:
        settings.setdefault("connect_timeout", DATABASE_TIMEOUT)
    with _credential_copy(parameters.get("passfile") or os.environ.get("PGPASSFILE")) as copy:
        if copy is not None:
            settings["passfile"] = copy
        # No prepared statements: behind a pooler such as PgBouncer, each transaction may use another server connection.
        return psycopg.connect(autocommit=True, prepare_threshold=None, **settings)


@contextlib.contextmanager
def _credential_copy(passfile: str | None) -> Iterator[str | None]:
    """Yield the path of a temporary copy with mode 0600 if `passfile` is a systemd credential, otherwise None.

    systemd grants access to a credential through an ACL, which shows as mode 0440, and libpq ignores a password file
    with that mode.
    """
    folder = os.environ.get("CREDENTIALS_DIRECTORY")
    if not (passfile and folder and Path(passfile).parent == Path(folder)):
        yield None
        return
    try:
        with tempfile.NamedTemporaryFile(prefix="p2p-pgpass-") as copy:
            with open_user_file(passfile) as file:
                copy.write(file.read())
            copy.flush()
            yield copy.name
    except OSError as error:
        raise psycopg.OperationalError(f"cannot copy the credential {passfile}: {error}") from error
