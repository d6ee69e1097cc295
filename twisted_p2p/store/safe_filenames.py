"""Sanitises file names received from other peers."""

import ntpath
import os
import re
from unicodedata import category

lazy from twisted_p2p.core.unicode_forms import is_printable, normalise

NAME_MAX = 200
"""Maximum length of a name in UTF-8 bytes. Most file systems allow 255, but a download adds a suffix."""
_SUFFIX_MAX = 20
_MAX_EXAMINED = 4_096
"""Of a longer name, only the start and the extension are examined."""
_DEVICES = re.compile(r"(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³])\s*(\..*)?", re.IGNORECASE | re.DOTALL)
"""Reserved device names on Windows, in any folder (Microsoft, "Naming Files, Paths, and Namespaces")."""


def safe_name(name: object, fallback: str) -> str:
    """Convert a name received from another peer into a safe file name that is valid on any system.

    The result cannot escape the target folder, is not a hidden file, and cannot disguise its extension.

    Args:
        fallback: The name to use if nothing is left.
    """
    text = name if isinstance(name, str) else ""
    text = re.split(r"[/\\]", text.rstrip("/\\"))[-1]
    if len(text) > _MAX_EXAMINED:
        text = text[: _MAX_EXAMINED // 2] + text[-_MAX_EXAMINED // 2 :]
    # Drop Unicode category C: control characters, text direction marks, surrogates and unassigned code points.
    text = "".join(char for char in normalise("NFC", text) if is_printable(char) or category(char)[0] != "C")
    text = re.sub(r'[<>:"|?*]', "_", " ".join(text.split())).rstrip(". ")
    if text.startswith((".", "-", "~")):
        text = "_" + text[1:]
    if _DEVICES.fullmatch(text):
        text = "_" + text
    return _shortened(text) or fallback


def invalid_windows_component(path: str) -> str:
    """Return the first path component that is invalid on Windows, or "". For example, `a:b` is a stream of `a`."""
    _, rest = ntpath.splitdrive(path)
    parts = re.split(r"[/\\]", rest)
    return next((part for part in parts if _DEVICES.fullmatch(part.rstrip(". ")) or re.search(r'[<>:"|?*]', part)), "")


def _shortened(text: str) -> str:
    """Shorten a name to `NAME_MAX` bytes, but keep its suffix, such as `.mkv`."""
    if len(text.encode()) <= NAME_MAX:
        return text
    stem, suffix = os.path.splitext(text)
    if len(suffix.encode()) > _SUFFIX_MAX:
        stem, suffix = text, ""
    return stem.encode()[: NAME_MAX - len(suffix.encode())].decode(errors="ignore").rstrip(". ") + suffix
