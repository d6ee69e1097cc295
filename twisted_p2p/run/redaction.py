"""Keeps invitations and passwords on the command line out of error messages.

Errors quote arguments in many forms: escaped, cut at "=", joined, or as part of a path. So `redact` does not edit a
message. It replaces a message that contains any part of a secret.
"""

import re
from collections.abc import Iterator, Sequence

lazy from twisted_p2p.core.redaction import INVITATION_PREFIX

_BASE32 = re.compile(r"(?<![a-z0-9])(?=[a-f2-7]*[g-z])[a-z2-7]{32,}(?![a-z0-9])")
"""A piece of an invitation without its prefix. Hexadecimal ids do not match."""
_PASSWORD = re.compile(r"://[^\s:/]*:(.+)@|password\s*=\s*(.+)", re.DOTALL)
"""The password in a URL, or in the parameter `password` of a PostgreSQL connection string. It may contain spaces."""
_JSON = re.compile(r'(--[a-z]+=)?\[*\{"')
"""Matches an argument that starts with a JSON object, whose colons do not separate a user from a password."""
_MIN_UNIQUE_FRAGMENT = 12
"""A fragment of a secret at least this long is recognised anywhere. A shorter fragment may be an ordinary word."""
_OPTION = re.compile(r"(argument )?-[-/a-z]+: ")

_HIDDEN_INVITATION = (
    "An argument is misplaced or incomplete. It is not shown, because it may be an invitation with a network key. "
    "Run p2p run --join - and paste the invitation, or put it in quotes after --join."
)
_HIDDEN_DATABASE = (
    "An argument is misplaced or malformed. It is not shown, because it may contain a password. "
    "Give one database URL, in quotes, after p2p archive, or a proxy URL after --proxy; percent-encode special "
    "characters in the password."
)


def redact(message: str, words: Sequence[str]) -> str:
    """Return an error message, or a replacement if it shows part of a secret in these command-line arguments."""
    lowered, text = [word.lower() for word in words], message.lower()
    for secrets, replacement in ((_invitations(lowered), _HIDDEN_INVITATION), (_passwords(lowered), _HIDDEN_DATABASE)):
        if any(_reveals(text, secret) for secret in secrets):
            option = _OPTION.match(message)
            return f"{option[0] if option else ''}{replacement}"
    return message


def has_secret(word: str) -> bool:
    """Return whether an argument may contain an invitation or a password."""
    return any(_invitations([word.lower()])) or any(_passwords([word.lower()]))


def _invitations(words: Sequence[str]) -> Iterator[str]:
    """Yield the parts of the arguments that may belong to an invitation, which the shell may have split."""
    is_open = False
    for word in words:
        is_open = is_open and not word.startswith("--")
        if is_open:
            yield word
        elif prefix := INVITATION_PREFIX.search(word):
            is_open = True
            yield word[prefix.end() :]
        else:
            yield from _BASE32.findall(word)


def _passwords(words: Sequence[str]) -> Iterator[str]:
    """Yield the passwords in the arguments. The shell may have split one at a space, so adjacent words count, too."""
    for group in re.split(r"\0(?=--)", "\0".join(words)):
        for found in _PASSWORD.finditer(group.replace("\0", " ")):
            yield from (found[1] or found[2]).split()
    for word in words:
        # USER:PASSWORD@HOST with a missing or mistyped scheme.
        if " " not in word and not _JSON.match(word) and (password := word.rpartition("@")[0].partition(":")[2]):
            yield password


def _reveals(message: str, secret: str) -> bool:
    """Return whether a message has a long fragment of the secret, or a short one after a quote or separator."""
    for fragment in filter(None, (secret, *re.findall(r"\w+", secret))):
        if len(fragment) >= _MIN_UNIQUE_FRAGMENT and fragment in message:
            return True
        if re.search(rf"(?:^|[^\w -]|p2p: ){re.escape(fragment)}(?!\w)", message):
            return True
    return False
