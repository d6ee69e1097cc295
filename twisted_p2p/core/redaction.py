"""Removes invitations and keys from user input before an error message quotes it."""

import re

INVITATION_PREFIX = re.compile(r"p2p:(?![0-9]{1,5}(?![0-9a-z]))")
"""The prefix of an invitation, in lower case. With a port after it, it is the address of a host named p2p."""
_INVITATION = re.compile(
    INVITATION_PREFIX.pattern + r"(?=[0-9a-z].{7})(?![0-9]{6,8}(?![0-9a-z]))", re.IGNORECASE | re.DOTALL
)
"""The prefix, followed by enough text to reveal a secret. Up to eight digits count as a mistyped port."""
_KEY = re.compile(r"[0-9a-z]{32,}", re.IGNORECASE)
"""With both letters and digits, this is a network key or a line of a wrapped invitation."""
_CREDENTIAL = re.compile(r"p2p:\s*a[a-z][a-z2-7]{18}|://[^\s:/]*:[^\s/]+@", re.IGNORECASE)
"""An invitation starts with its version, which in Base32 is an "a" and another letter."""
_BASE64 = re.compile(r"(?=.*[a-z])(?=.*[A-Z])(?:[\w-]{32}|[\w-]{43}|[\w+/\\-]{22,}==?)", re.ASCII)
"""A token of 24 or 32 bytes, or a padded key, in Base64. In a path, Windows turns slashes into backslashes."""


def is_credential(word: str) -> bool:
    """Return whether an argument clearly contains an invitation or a URL with a password, unlike a name or path."""
    return _CREDENTIAL.search(word) is not None


def redact_name(name: str) -> str:
    """Return a file name without the parts that could be an invitation, a password, a key or a token."""
    return "<redacted>" if is_credential(name) or _BASE64.fullmatch(name.strip()) else redact_text(name)


def redact(value: object) -> str:
    """Return `repr(value)` without the parts that could be an invitation or a network key."""
    return redact_text(repr(value).replace("\\x00", ""))  # UTF-16 that was read as UTF-8


def redact_text(text: str) -> str:
    """Return the text without the parts that could be an invitation or a network key."""
    if _INVITATION.search(text):
        return "<invitation>"
    return _KEY.sub(lambda run: run[0] if run[0].isalpha() or run[0].isdigit() else "<redacted>", text)
