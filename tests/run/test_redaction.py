"""Errors do not show invitations or passwords from the command line."""

import contextlib
import io
import os
import textwrap

from twisted.python.usage import UsageError
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.cli.entrypoint import main
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.run.archive_command import ArchiveOptions
from twisted_p2p.run.options.options import Options
from twisted_p2p.run.redaction import redact

LINE = Invitation([("192.0.2.7", 5050)], key=bytes(range(100, 132))).line()
BODY = LINE.removeprefix("p2p:")
FORMS = [
    [LINE],
    [LINE.upper()],
    [f"\u201c{LINE}\u201d"],
    [f"Join us: {LINE} See you"],
    [LINE + "\r"],
    [LINE[:40], LINE[40:]],
    ["p2p:", BODY],
    ["p2p:", *textwrap.wrap(BODY, 8)],
    textwrap.wrap(LINE, 11),
    [BODY],
]
"""An invitation as it may arrive in the arguments."""


def run_error(words: list[str], options: Options | None = None) -> str:
    """Return the usage error of `p2p run` for these arguments; "" if it accepts them."""
    try:
        (Options() if options is None else options).parseOptions(words)
    except UsageError as error:
        return str(error)
    return ""


def command_error(words: list[str]) -> str:
    """Return what `p2p` prints on standard error."""
    with contextlib.redirect_stderr(io.StringIO()) as err, contextlib.suppress(SystemExit):
        main(words)
    return err.getvalue()


class InvitationCase(SynchronousTestCase):
    """The fixture of `InvitationTests`, which the long tests share."""

    def assert_hidden(self, error: str) -> None:
        self.assertNotEqual(error, "")
        self.assertEqual(
            [start for start in range(len(BODY) - 5) if BODY[start : start + 6] in error.lower()], [], error
        )


class InvitationTests(InvitationCase):
    """An invitation in the wrong place."""

    def test_run_hides_invitation(self) -> None:
        """As a stray argument, or as the value of any option that rejects it."""
        options = "port", "interface", "advertise", "max-known", "synchronous", "retention", "history", "web", "about"
        for form in FORMS:
            self.assert_hidden(run_error(form))
            self.assert_hidden(run_error(form, ArchiveOptions()))
            for option in (*options, "relay-rate", "web-origin"):
                self.assert_hidden(run_error([f"--{option}", *form]))

    def test_invitation_is_no_path_or_network_name(self) -> None:
        """It is rejected before a later error or the log can show it."""
        for option in ("data-dir", "events", "network-key-file", "allow", "deny", "network"):
            error = run_error([f"--{option}={LINE[:60]}"])
            self.assert_hidden(error)
            self.assertIn(f"--{option}: ", error)

    def test_unrelated_error_is_shown(self) -> None:
        """An invitation after --join does not hide other mistakes, and a host may be named p2p."""
        self.assertIn("Did you mean --port?", run_error(["--join", LINE, "--prot", "1"]))
        self.assertIn("'x' is not a valid port", run_error(["--join", LINE, "--port", "x"]))
        self.assertIn("Unexpected argument 'p2p:5050'", run_error(["p2p:5050"]))
        self.assertIn("Windows line endings", run_error(["--join", f"{LINE}\r"]))
        self.assertEqual(run_error(["--join", "p2p:5050", "--data-dir", "p2p-old"]), "")


class PasswordTests(SynchronousTestCase):
    """A database password in the wrong place."""

    def test_password_is_hidden(self) -> None:
        """In a URL, a mistyped URL, a connection string, or split at a space."""
        for form in (
            ["postgresql://ann:hunter2@db/shop"],
            ["postgresql://ann:a\\hunter2/x@db/shop"],
            ["postgresql:/ann:hunter2@db/shop"],
            ["ann:hunter2@db/shop"],
            ["postgresql://db/shop?password=hunter2"],
            ["host=db password=hunter2"],
            ["postgresql://ann:hunter2", "x@db/shop"],
        ):
            for error in (
                run_error(form),
                run_error(form, ArchiveOptions()),
                run_error(["--web", *form]),
                command_error(form),
                command_error(["status", *form]),
            ):
                self.assertIn("may contain a password", error)
                self.assertNotIn("hunter2", error)

    def test_json_with_at_sign_is_no_password(self) -> None:
        """A colon followed by an @ is common in the JSON for `p2p fetch` and `--value`."""
        error = "/home/ann/logo@2x.png exists."
        self.assertEqual(redact(error, ["fetch", '{"file":"c670","name":"logo@2x.png"}']), error)
        error = "'bob' is not a peer."
        self.assertEqual(redact(error, ["send", "--to", "bob", '--value=[{"cc":"bob@example.org"}]']), error)

    def test_url_in_json_is_hidden(self) -> None:
        """A complete URL is recognised anywhere."""
        error = command_error(["status", '{"db":"postgresql://ann:hunter2@db/shop"}'])
        self.assertIn("may contain a password", error)
        self.assertNotIn("hunter2", error)

    def test_url_with_password_is_no_path(self) -> None:
        """No directory is named after it."""
        error = run_error(["--data-dir=postgresql://ann:hunter2@db/shop"])
        self.assertIn("--data-dir: ", error)
        self.assertNotIn("hunter2", error)


class PayloadTests(SynchronousTestCase):
    """The content of a message may resemble a secret."""

    def test_payload_does_not_hide_unrelated_error(self) -> None:
        """The error about a missing data directory is the same for every message."""
        command = ["send", "--data-dir", os.path.abspath(self.mktemp())]
        expected = command_error([*command, "hello"])
        self.assertIn("does not exist", expected)
        for payload in (["p2p: there"], ["password = there"], ["--value", '"p2p: there"'], ['--value="cc:there@x"']):
            self.assertEqual(command_error([*command, *payload]), expected)
