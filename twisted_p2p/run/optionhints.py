"""Finds mistakes in the options of `p2p run` before getopt parses them, and says what could be meant.

In `--join --port 7`, getopt takes `--port` for the value of `--join`. And it has no suggestion for a misspelt option.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from twisted.python.usage import UsageError

from twisted_p2p.run.redaction import has_secret

_DASHES = re.compile("^[-‐‑‒–—―−]+")  # noqa: RUF001  # what word processors make of two hyphens
_NAME = re.compile("[=:].*", re.DOTALL)


class Known(NamedTuple):
    """The options that exist.

    Attributes:
        flags: the names of options without a value.
        parameters: the names of options with a value.
        short_flags, short_parameters: the letters that stand for some of these options.
    """

    flags: Collection[str]
    parameters: Collection[str]
    short_flags: str
    short_parameters: str

    @classmethod
    def of(cls, long: Collection[str], short: str) -> Known:
        """Read descriptions in the form of getopt, where = or : follows an option with a value."""
        valued = re.findall("(.):", short)
        return cls(
            [name for name in long if not name.endswith("=")],
            [name[:-1] for name in long if name.endswith("=")],
            "".join(letter for letter in short if letter != ":" and letter not in valued),
            "".join(valued),
        )

    @property
    def names(self) -> list[str]:
        """All long names."""
        return [*self.flags, *self.parameters]

    def name_of(self, word: str) -> str | None:
        """The name of the option in a word like --port=5050; None if there is none. A clear beginning is enough."""
        written = word[2:].partition("=")[0]
        if written in self.names:
            return written
        found = [name for name in self.names if name.startswith(written)]
        return found[0] if len(found) == 1 else None

    def meant_by(self, word: str) -> str:
        """A question such as " Do you mean --port?" for a misspelt option; "" if no option is similar."""
        written = _NAME.sub("", _DASHES.sub("", word)).replace("_", "-").lower()
        near = difflib.get_close_matches(written, self.names, n=1, cutoff=0.7)
        return f" Do you mean --{near[0]}?" if near else ""


def check_words(words: Sequence[str], known: Known, once: Collection[str]) -> set[str]:
    """Check that all options exist, and that those with a value have one.

    Args:
        once: the names of options that may be given only once.
    Returns:
        The long names of the options that were given.
    Raises:
        UsageError
    """
    for word in words:
        if word.endswith("\r"):
            shown = "An argument" if has_secret(word) else repr(word)
            raise UsageError(
                f"{shown} ends with a carriage return: the script that starts this has the line ends of Windows; "
                "save it with those of Unix."
            )
    seen = set[str]()
    for name in _names(iter(words), known):
        if name in seen and name in once:
            raise UsageError(f"--{name} is there twice, and one would not count: give it once, with one file for both.")
        seen.add(name)
    return seen


def _names(words: Iterator[str], known: Known) -> Iterator[str]:
    """The names of all options, up to the first word that is no option. Raises UsageError."""
    for word in words:
        if word.startswith("--") and word != "--":
            name = known.name_of(word)
            if name is None:
                raise UsageError(f"There is no option {word.partition('=')[0]!r}.{known.meant_by(word)}")
            yield name
            if name in known.parameters and "=" not in word:
                _check_value(f"--{name}", next(words, None), known)
        elif word.startswith("-") and len(word) > 1 and word != "--":
            option = _short(word, known)
            if option is not None:
                _check_value(option, next(words, None), known)
        else:
            return


def _short(word: str, known: Known) -> str | None:
    """Check a word like -g or -p5050. Return the option in it whose value is the next word; None if there is none."""
    if word[1:].partition("=")[0] in known.names:
        raise UsageError(f"{word!r} has one hyphen too few.{known.meant_by(word)}")
    for place, letter in enumerate(word[1:], 2):
        if letter in known.short_parameters:
            return None if word[place:] else f"-{letter}"
        if letter not in known.short_flags:
            raise UsageError(f"There is no option {word!r}.{known.meant_by(word)}")
    return None


def _check_value(option: str, value: str | None, known: Known) -> None:
    if value is None:
        raise UsageError(f"{option} needs a value behind it.")
    letters = known.short_flags + known.short_parameters
    if (value.startswith("--") and value != "--") or (value.startswith("-") and value[1:] in [*letters]):
        raise UsageError(f"{option} needs a value, and {value!r} is an option. A value like that is written behind =.")
