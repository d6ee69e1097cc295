"""Wraps Markdown prose, so that pages are easy to read and to diff."""

import re
import textwrap
from collections.abc import Iterator

WIDTH = 120
_LINE_PREFIX = re.compile(r"\s*(?:(?:[-*+]|\d+\.) )?")
_LOOKS_LIKE_ITEM = re.compile(r" (?=(?:[-*+#|]|\d+\.)(?: |$))")
"""Matches a space at which a line break would start a list item or a heading."""
_NO_BREAK_SPACE = "\x00"
"""A placeholder for a space at which a line must not be broken."""


def wrapped(page: str) -> str:
    """Rewrap each paragraph and list item that has a line longer than `WIDTH`.

    Tables, headings, images and code blocks are unchanged.
    """
    lines: list[str] = []
    for is_text, block in _blocks(page.split("\n")):
        lines += _wrap(block) if is_text and max(map(len, block)) > WIDTH else block
    return "\n".join(lines)


def _blocks(lines: list[str]) -> Iterator[tuple[bool, list[str]]]:
    """Yield (True, lines) for each paragraph or list item, and (False, [line]) for every other line."""
    paragraph: list[str] = []
    in_code_block = False
    for line in lines:
        is_fence = line.lstrip().startswith("```")
        if in_code_block or is_fence or not _is_text(line):
            if paragraph:
                yield True, paragraph
            yield False, [line]
            paragraph = []
            in_code_block ^= is_fence
            continue
        if paragraph and _line_prefix(line).strip():
            yield True, paragraph
            paragraph = []
        paragraph.append(line)
    if paragraph:
        yield True, paragraph


def _is_text(line: str) -> bool:
    return bool(line.strip()) and not line.startswith(("    ", "|", "#", "<!--", "!["))


def _line_prefix(line: str) -> str:
    """Return a line's indentation and its list marker, if it has one."""
    match = _LINE_PREFIX.match(line)
    return match[0] if match else ""


def _wrap(block: list[str]) -> list[str]:
    prefix = _line_prefix(block[0])
    text = " ".join([block[0][len(prefix) :].strip(), *(line.strip() for line in block[1:])])
    lines = textwrap.wrap(
        _LOOKS_LIKE_ITEM.sub(_NO_BREAK_SPACE, text),
        WIDTH,
        initial_indent=prefix,
        subsequent_indent=" " * len(prefix),
        break_long_words=False,
        break_on_hyphens=False,
    )
    return [line.replace(_NO_BREAK_SPACE, " ") for line in lines]
