"""The tests of `test_redaction.py` that take too long for the unit suite."""

import contextlib
import io
import os

from tests.run.test_redaction import FORMS, InvitationCase, command_error
from twisted_p2p.cli import offline_bans


class InvitationTests(InvitationCase):
    """An invitation in the wrong place."""

    def test_commands_hide_invitation(self) -> None:
        """As the command, a stray argument, or the value of an option."""
        missing = os.path.abspath(self.mktemp())
        for form in FORMS:
            for before in ([], ["status"], ["status", "--port"], ["send", "hello"], ["status", "--data-dir"]):
                self.assert_hidden(command_error([*before, *form]))
            for option in ("--after", "--history"):
                self.assert_hidden(command_error(["follow", option, *form]))
            with contextlib.redirect_stderr(io.StringIO()) as err, contextlib.suppress(SystemExit):
                offline_bans.main([missing, *form])
            self.assert_hidden(err.getvalue())
