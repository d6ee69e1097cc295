"""PostgreSQL URLs: validation without a server, and keeping the password out of every message."""

import importlib
import os
import traceback
from importlib.util import find_spec
from unittest import skipUnless
from unittest.mock import Mock, patch

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.archive.database import WrongDatabase, open_database
from twisted_p2p.nodes.archive.schema import DATABASE_TIMEOUT


def displayed(url: str) -> str:
    """Return all text that a user can see for `url`: the database name, or the error with its causes."""
    try:
        return open_database(url, "p2p").name
    except WrongDatabase as error:
        return "".join(traceback.format_exception(error))


@skipUnless(find_spec("psycopg"), "psycopg is not installed; it is part of the dev extra.")
class PasswordTests(SynchronousTestCase):
    """Passwords with characters that should have been percent-encoded."""

    def test_no_part_of_the_password_is_displayed(self) -> None:
        """Neither half of a password appears, wherever the URL has it and whichever characters separate the halves."""
        separators = [*"/#?@:&=%[], \"'\\;", "%ff", "%00", "\udcff", "@x/", "/x@", "/?", "?x=", "@[", "://"]
        forms = (
            "postgresql://ann:{}@db/shop",
            "postgresql://ann:{}@db:5432",
            "postgresql://:{}@/shop?host=db",
            "postgresql://ann@db/shop?password={}",
            "postgresql://db/shop?sslpassword={}&sslmode=require",
            "postgresql://db?password={}",
            "postgresql://db:5432?user=ann&password={}",
            "postgresql://db/shop&password={}",
            "postgresql://db/shop password={}",
        )
        for form in forms:
            for separator in separators:
                for start in ("QQQ", "31415"):
                    url = form.format(f"{start}{separator}ZZZ")
                    self.assertNotRegex(displayed(url), "QQQ|31415|ZZZ", ascii(url))

    def test_password_without_a_host_is_not_displayed_as_a_port(self) -> None:
        """libpq reads `ann:secret` as a host and a port."""
        self.assertNotIn("secret", displayed("postgresql://ann:secret/shop"))

    def test_urls_that_libpq_reads_unambiguously_are_accepted(self) -> None:
        """`#` and `?` need no encoding in a password, nor does `@` in a parameter."""
        for url in (
            "postgresql://ann:a#b@db:5433/shop",
            "postgresql://ann:a?b@db:5433/shop",
            "postgresql://ann:a%2Fb@db:5433/shop",
            "postgresql://db:5433/shop?user=ann@server&password=a@b",
        ):
            self.assertEqual(open_database(url, "p2p").name, "postgresql://db:5433/shop")

    def test_error_names_the_mistake_if_the_url_has_no_password(self) -> None:
        """A misspelt parameter is quoted."""
        self.assertIn('"hots"', displayed("postgresql://ann@db/shop?hots=x"))


@skipUnless(find_spec("psycopg"), "psycopg is not installed; it is part of the dev extra.")
class ConnectionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.connect = Mock()
        self.patch(importlib.import_module("psycopg"), "connect", self.connect)

    def test_connection_has_a_timeout_unless_the_url_or_the_environment_sets_one(self) -> None:
        for query, environ, timeout in (
            ("", {}, DATABASE_TIMEOUT),
            ("?connect_timeout=7", {}, "7"),
            ("", {"PGCONNECT_TIMEOUT": "7"}, None),
        ):
            with patch.dict(os.environ, environ, clear=True):
                self.assertRaises(WrongDatabase, open_database(f"postgresql://db/shop{query}", "p2p").is_new)
            self.assertEqual(self.connect.call_args.kwargs.get("connect_timeout"), timeout)

    def test_database_that_does_not_use_utf8_is_refused_and_its_connection_closed(self) -> None:
        connection = self.connect.return_value
        connection.execute.return_value.fetchone.return_value = ("LATIN1",)
        error = self.assertRaises(WrongDatabase, open_database("postgresql://db/shop", "p2p").is_new)
        self.assertIn("does not use UTF-8", str(error))
        connection.close.assert_called_once_with()
