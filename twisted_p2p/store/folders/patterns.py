"""Matches the paths of a folder against gitignore patterns."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

_END = "/\0"
"""Follows each pattern and each path, because pathspec would also match everything below a matching directory. Git
decides for each level separately, which makes a difference for negated patterns.
"""
_CHARACTER_CLASSES = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "blank": " \t",
    "cntrl": "\x01-\x1f\x7f",
    "digit": "0-9",
    "graph": "0-~!-.",
    "lower": "a-z",
    "print": "0-~ -.",
    "punct": ":-@!-.[-`{-~",
    "space": " \t\n\r",
    "upper": "A-Z",
    "xdigit": "0-9A-Fa-f",
}
"""The POSIX classes, such as [[:digit:]], which pathspec lacks. None includes "/", or begins with a negation."""


class _CompiledPattern(NamedTuple):
    pattern: str
    regex: re.Pattern[str]
    is_anchored: bool
    needs_directory: bool


class PatternList:
    """Patterns with the syntax of gitignore(5). The last one that matches a path decides.

    Args:
        is_lenient: Ignore invalid patterns, as Git does, instead of raising ValueError.
    """

    def __init__(self, patterns: Iterable[str], is_lenient: bool = False) -> None:
        self._rules = list[_CompiledPattern]()
        for pattern in reversed([*patterns]):
            try:
                self._rules.append(_compile(pattern))
            except (ValueError, re.error):
                if not is_lenient:
                    raise ValueError(
                        f"Invalid pattern {pattern!r}: expected the syntax of .gitignore, such as '*.tmp' or /build/. "
                        "Put a backslash before a literal [ or backslash."
                    ) from None

    def matching(self, path: str, is_directory: bool) -> list[str]:
        """Return the patterns that match the path itself, the deciding one first."""
        if not self._rules:
            return []
        whole, name = path + _END, path.rpartition("/")[2] + _END
        return [
            pattern
            for pattern, regex, is_anchored, needs_directory in self._rules
            if (is_directory or not needs_directory) and regex.match(whole if is_anchored else name)
        ]

    def decide(self, path: str, is_directory: bool) -> bool | None:
        """Return whether the path itself is selected, or None if no pattern matches it."""
        found = self.matching(path, is_directory)
        return not found[0].startswith("!") if found else None

    def covers(self, path: str, is_directory: bool) -> bool:
        """Return whether a path or one of its parent directories is selected, like `git check-ignore`."""
        return any(self.decide(each, is_directory or each != path) for each in ancestry(path))


def ancestry(path: str) -> list[str]:
    """Return the directories that lead to a path, and the path itself, without the root."""
    return [path[:at] for at, char in enumerate(f"{path}/") if char == "/" and at]


def parse_patterns(content: bytes) -> list[str]:
    """Return the patterns in the content of a file such as .gitignore."""
    lines = content.decode("utf-8-sig", errors="surrogateescape").replace("\r\n", "\n").split("\n")
    return [line for line in lines if line.strip(" ") and not line.startswith("#")]


def _compile(pattern: str) -> _CompiledPattern:
    # Most peers never match a pattern, and need not pay for the import.
    from pathspec import GitIgnoreSpec

    body = re.sub(r"(\\.)| +\Z", lambda match: match[1] or "", pattern.removeprefix("!"))
    body = re.sub(r"\[:(\w+):\](?=.*\])", lambda match: _CHARACTER_CLASSES.get(match[1], "\0"), body)
    needs_directory, body = body.endswith("/"), body.removesuffix("/")
    is_anchored, body = "/" in body, body.removeprefix("/")
    if not body or "\0" in body:
        raise ValueError(pattern)
    if body.rpartition("/")[2] == "**":
        body += "/*"
    regex = getattr(next(iter(GitIgnoreSpec.from_lines([f"/{body}{_END}"]).patterns)), "regex", None)
    if regex is None:
        raise ValueError(pattern)
    # Names may contain line feeds.
    return _CompiledPattern(pattern, re.compile(regex.pattern, re.DOTALL), is_anchored, needs_directory)
