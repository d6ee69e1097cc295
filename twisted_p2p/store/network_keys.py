"""Parses network key files, and rejects lines that only look like keys.

An attacker who guesses any accepted line can join the network. Text that people and programs typically write around
keys is therefore rejected. Errors give the line number, and never the content of the line.
"""

import re
from collections.abc import Iterable, Sequence

import attrs

from twisted_p2p.core.links.access import KEYS_MAX, derive_key
from twisted_p2p.errors import AccessError
from twisted_p2p.store.text_decoding import numbered_lines
from twisted_p2p.system import machine

MIN_KEY_BYTES = 16
"""Minimum length of a key. A handshake allows offline guessing, which a random key withstands but a password does not.
"""
KEYGEN_ADVICE = f"generate one with: {machine.MAKE_KEY_COMMAND}"
_ASCII = re.compile("[ -~]+")
# Typographic quotes from word processors
_QUOTES = {'"': '"', "'": "'", "`": "`", "“": "”", "„": "“”", "‘": "’", "«": "»"}  # noqa: RUF001
_WITH_COMMENT = re.compile(rf"""(\S{{{MIN_KEY_BYTES},}}|".+"|'.+')\s+#.*""")
_JOINED_MAX = 1_000
"""Maximum length of a key that is checked for having another key appended to it."""
_TWO_KEYS = re.compile("[0-9a-f]{128}")
_GUESSABLE_LINES = (
    (re.compile(r"-----(BEGIN|END)\b.*"), "a line of a PEM file is not a network key"),
    (re.compile(r"\{\\rtf.*"), "the file is in a rich text format; save it as plain text"),
    (re.compile(r"<(!|\?xml|/?(html|head|body)\b).*", re.IGNORECASE), "a line of a web page is not a network key"),
    (
        re.compile(r".*(\bopenssl\b|\bsecrets\.token).*"),
        "a command is not a network key; use its output, or start a comment with #",
    ),
    (re.compile(r"(;|//|--|\*|\$|%|>)\s.*"), "a comment or command is not a network key; start a comment with #"),
)
"""Patterns of publicly known text, each with its error message."""


class BadKey(ValueError):
    """A line is not exactly one key. The message gives the line number, but never the content."""

    def __init__(self, number: int, text: str) -> None:
        super().__init__(f"line {number}: {text}")


@attrs.frozen
class GivenKeys:
    """The keys of the argument `network_key`, in a form whose `repr` does not show them."""

    keys: tuple[bytes, ...] = attrs.field(repr=False)


def read_given_keys(value: object) -> GivenKeys | None:
    """Parse the argument `network_key` like the content of a key file. Raises TypeError, AccessError."""
    if value is None or isinstance(value, GivenKeys):
        return value
    if not isinstance(value, str | bytes):
        raise TypeError(
            f"network_key must be str or bytes, not {type(value).__name__}. For a path, use network_key_file."
        )
    try:
        found = find_keys(numbered_lines(value.encode(errors="surrogatepass") if isinstance(value, str) else value))
    except BadKey as error:
        raise AccessError(f"network_key, {error}") from None
    except ValueError:
        raise AccessError("network_key must be text. Pass random bytes as key.hex().") from None
    if not 0 < len(found) <= KEYS_MAX:
        raise AccessError(f"network_key must contain 1 to {KEYS_MAX} keys, not {len(found)}; {KEYGEN_ADVICE}")
    return GivenKeys(tuple(key for _, key in found))


def find_keys(lines: Iterable[tuple[int, str]]) -> list[tuple[int, bytes]]:
    """Return the keys among the lines of a file, with their line numbers. Raises BadKey.

    A # starts a comment at the beginning of a line, or after a single-word key. Quotes around a key are not part of it.
    A key may have several words. In a file that also has a single-word key, such a line is more likely a title, and
    must be quoted.

    Args:
        lines: Line numbers and stripped lines.
    """
    keys = list[tuple[int, bytes]]()
    unquoted_phrases = list[int]()
    for number, line in lines:
        if line.startswith("#"):
            continue
        comment = _WITH_COMMENT.fullmatch(line)
        text = comment[1] if comment else line
        is_quoted = text[-1] in _QUOTES.get(text[0], "") and len(text) > 1
        key = text[1:-1] if is_quoted else text
        _check(number, key)
        if " " in key and not is_quoted:
            unquoted_phrases.append(number)
        keys.append((number, key.encode()))
    if unquoted_phrases and len(unquoted_phrases) < len(keys):
        raise BadKey(
            unquoted_phrases[0],
            "a line of several words next to another key: put # before it, or quote it if it is a key.",
        )
    return keys


def _check(number: int, key: str) -> None:
    if not _ASCII.fullmatch(key):
        raise BadKey(number, "a key must contain only printable ASCII characters.")
    for known, why in _GUESSABLE_LINES:
        if known.fullmatch(key):
            raise BadKey(number, f"{why}.")
    if len(key) < MIN_KEY_BYTES:
        raise BadKey(number, f"a key must have at least {MIN_KEY_BYTES} characters; {KEYGEN_ADVICE}")


def check_not_concatenated(keys: Iterable[tuple[int, bytes]], network: str, known: Sequence[bytes]) -> None:
    """Raise BadKey if a previously valid key is a prefix or suffix of a longer line.

    This happens when a key is appended to a file that does not end with a newline.

    Args:
        known: The previous keys of this network, from `derive_key`.
    """
    for number, key in keys:
        if not known or derive_key(key, network) in known:
            continue
        for cut in range(MIN_KEY_BYTES, min(len(key), _JOINED_MAX)):
            if derive_key(key[:cut], network) in known or derive_key(key[-cut:], network) in known:
                raise BadKey(number, "a previously valid key is joined to other text: put each key on its own line.")


def may_be_two_keys(key: bytes) -> bool:
    """Return whether this may be two keys of 64 hex digits with the newline between them missing."""
    return _TWO_KEYS.fullmatch(key.decode()) is not None
