"""Validates the options of `p2p run` before getopt parses them, and suggests corrections.

In `--join --port 7`, getopt would take `--port` as the value of `--join`. It also makes no spelling suggestions.
"""

import difflib
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any, NamedTuple

from twisted.python.usage import UsageError

from twisted_p2p.run.redaction import has_secret

_DASHES = re.compile("^[-‐‑‒–—―−]+")  # noqa: RUF001  # word processors turn "--" into these
_NAME = re.compile("[=:].*", re.DOTALL)
_SYNONYMS = {
    "log-level debug": ("verbose", "debug", "v"),
    "interface": ("host", "bind", "listen"),
    "about nick=NAME": ("nick", "nickname", "name"),
}
"""Options, some with a value, and the names that other programs have for them."""


def negation_of(flag: str) -> str:
    """Return the name of the option that switches a flag off: no-lan for lan, and console for no-console."""
    return flag.removeprefix("no-") if flag.startswith("no-") else f"no-{flag}"


class KnownOptions(NamedTuple):
    """The valid options of a command.

    Attributes:
        flags: The names of options without a value.
        parameters: The names of options with a value.
        short_flags, short_parameters: The corresponding single-letter options.
        negations: The names that switch a flag off. They cannot be abbreviated, so --con still means --config.
        parent: The options of twistd or twist, if one of them runs the command.
    """

    flags: Collection[str]
    parameters: Collection[str]
    short_flags: str
    short_parameters: str
    negations: Collection[str] = ()
    parent: Any = None

    @classmethod
    def of(cls, long: Collection[str], short: str, negations: Collection[str] = ()) -> KnownOptions:
        """Parse getopt specifications, in which "=" or ":" follows an option that takes a value."""
        valued = re.findall("(.):", short)
        return cls(
            [name for name in long if not name.endswith("=")],
            [name[:-1] for name in long if name.endswith("=")],
            "".join(letter for letter in short if letter != ":" and letter not in valued),
            "".join(valued),
            negations,
        )

    @property
    def names(self) -> list[str]:
        """All long names."""
        return [*self.flags, *self.parameters]

    def name_of(self, word: str) -> str | None:
        """Return the option name in an argument such as --port=5050, or None. An unambiguous prefix is accepted."""
        written = word[2:].partition("=")[0]
        if written in self.names or word[2:] in self.negations:
            return written
        found = [name for name in self.names if name.startswith(written)]
        return found[0] if len(found) == 1 else None

    def suggest(self, word: str) -> str:
        """Return a suggestion such as " Did you mean --port?" for a misspelt option, or "" if no option is similar."""
        written = _NAME.sub("", _DASHES.sub("", word)).replace("_", "-").lower()
        # Synonyms come first, because twistd's own --debug starts a debugger.
        for option, synonyms in _SYNONYMS.items():
            if written in synonyms and option.split()[0] in self.names:
                return f" Did you mean --{option}?"
        if (parent := self.parent) and written not in self.names:
            is_short = not word.startswith("--") and word[1:2] in [*parent.short_flags, *parent.short_parameters]
            if written in parent.names or (is_short and len(word) == 2):
                return " Options of twistd and twist go before p2p, as in: twistd -n p2p --genesis."
        names = [*self.names, *(name for name in self.negations if name[:3] == written[:3] == "no-")]
        near = difflib.get_close_matches(written, names, n=1, cutoff=0.7)
        return f" Did you mean --{near[0]}?" if near else ""


def check_arguments(words: Sequence[str], known: KnownOptions, once: Collection[str]) -> set[str]:
    """Check that all options exist, and that each option that takes a value has one.

    Args:
        once: The names of options that must not be repeated.

    Returns:
        The long names of the options that were given.

    Raises:
        UsageError
    """
    for word in words:
        if word.endswith("\r"):
            shown = "An argument" if has_secret(word) else repr(word)
            raise UsageError(
                f"{shown} ends with a carriage return. The calling script probably has Windows line endings; save it "
                "with Unix line endings."
            )
    seen = set[str]()
    for name in _names(iter(words), known):
        if name in seen and name in once:
            raise UsageError(
                f"--{name} was given twice, and one value would be ignored. Give it once, and merge the files if "
                "necessary."
            )
        seen.add(name)
    return seen


def _names(words: Iterator[str], known: KnownOptions) -> Iterator[str]:
    """Yield the names of the long options, up to the first positional argument. Raises UsageError."""
    for word in words:
        if word.startswith("--") and word != "--":
            name = known.name_of(word)
            if name is None:
                raise UsageError(f"Unknown option {word.partition('=')[0]!r}.{known.suggest(word)}")
            yield name
            if name in known.parameters and "=" not in word:
                _check_value(f"--{name}", next(words, None), known)
        elif word.startswith("-") and len(word) > 1 and word != "--":
            option = _check_short_options(word, known)
            if option is not None:
                _check_value(option, next(words, None), known)
        else:
            return


def _check_short_options(word: str, known: KnownOptions) -> str | None:
    """Check an argument such as -g or -p5050. Return the option that takes the next argument as its value, if any."""
    if word[1:].partition("=")[0] in known.names:
        raise UsageError(f"{word!r} needs two hyphens.{known.suggest(word)}")
    for index, letter in enumerate(word[1:], 2):
        if letter in known.short_parameters:
            return None if word[index:] else f"-{letter}"
        if letter not in known.short_flags:
            raise UsageError(f"Unknown option {word!r}.{known.suggest(word)}")
    return None


def _check_value(option: str, value: str | None, known: KnownOptions) -> None:
    if value is None:
        raise UsageError(f"{option} requires a value.")
    letters = known.short_flags + known.short_parameters
    if (value.startswith("--") and value != "--") or (value.startswith("-") and value[1:] in [*letters]):
        raise UsageError(
            f"{option} requires a value, but {value!r} looks like an option. To pass such a value, write "
            "--OPTION=VALUE."
        )
