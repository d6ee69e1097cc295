"""Separates the options of a subcommand from its arguments, and suggests corrections that keep every option."""

import argparse
import os
import re
from collections.abc import Sequence
from difflib import get_close_matches
from typing import NamedTuple

from twisted_p2p.system import machine

LITERAL = "\0"
"""Precedes an argument that argparse must not take for an option. No command line can contain this character."""
_NEGATIVE_NUMBER = re.compile(r"-\d*\.?\d+")
_LIKE_OPTION = re.compile(r"[-\u2010-\u2015\u2212]+[a-z]")
"""Also matches the typographic dashes in a command that was copied from a document."""
_TEXT_POSITIONS = {"send": 0, "ask": 0, "set": 2}
"""For each subcommand that takes a text, the number of arguments before it."""


class CommandLine(NamedTuple):
    """The words of a subcommand, by kind. argparse alone misses optional arguments and `--` after an option.

    Attributes:
        options: The known options, with their values.
        unknown: The other words that look like options.
    """

    command: str
    options: list[str]
    arguments: list[str]
    unknown: list[str]

    @classmethod
    def split(cls, words: Sequence[str], parser: argparse.ArgumentParser) -> CommandLine:
        """Classify the words that follow the subcommand `words[0]`, whose parser is given."""
        line, rest = cls(words[0], [], [], []), [*words[1:]]
        while rest and (word := rest.pop(0)) != "--":
            if not word.startswith("-") or word == "-" or _NEGATIVE_NUMBER.fullmatch(word):
                line.arguments.append(word)
            elif (action := _find_option(word, parser)) is None:
                (line.arguments if " " in word.partition("=")[0] else line.unknown).append(word)
            else:
                line.options.append(word)
                has_value = "=" in word or (not word.startswith("--") and len(word) > 2)
                if action.nargs != 0 and not has_value and rest and rest[0] != "--":
                    line.options.append(rest.pop(0))
        line.arguments.extend(rest)
        return line

    def for_argparse(self) -> list[str]:
        """Return the words in an order that argparse reads correctly."""
        arguments = [LITERAL * word.startswith("-") + word for word in self.arguments]
        return [self.command, *arguments, *self.options]

    def describe_unknown(self, known: Sequence[str], has_value: bool) -> str:
        """Return the error message for the first unknown option.

        Args:
            known: The options of the subcommand.
            has_value: Whether an option gives the message, so that the subcommand takes no text.
        """
        word, position = self.unknown[0], _TEXT_POSITIONS.get(self.command)
        if position is None and os.path.lexists(word):
            return f"{word} looks like an option. To name the file, write ./{word}"
        name = word.partition("=")[0]
        # With their hyphens, any two short names would be similar.
        long_names = [each[2:] for each in known if each.startswith("--")]
        if name.startswith("--") and (close := get_close_matches(name[2:], long_names, 1)):
            return f"Unknown option {name}. Did you mean --{close[0]}?"
        if position is None:
            return f"Unknown option {name}."
        # Next to other text, the word may be a mistyped --group or --to. A command without it would reach all peers.
        is_text = len(self.arguments) == position and len(self.unknown) == 1 and not has_value
        ending = f": {self._with_text(word)}" if is_text else "."
        return f"Unknown option {name}. Put -- before text that starts with a hyphen{ending}"

    def describe_surplus(self, word: str, has_value: bool) -> str:
        """Return the error message for the first argument that the subcommand does not take."""
        if self.command not in _TEXT_POSITIONS or has_value:
            return f'Unexpected argument "{word}".'
        if mistyped := next(filter(_LIKE_OPTION.match, self.arguments), None):
            return f"{mistyped} looks like an option. Type an option with --, or put quotes around the whole text."
        text = " ".join(self.arguments[_TEXT_POSITIONS[self.command] :])
        return f"Put quotes around text with several words: {self._with_text(text)}"

    def _with_text(self, text: str) -> str:
        """Return the typed command with another text."""
        arguments = [*self.arguments[: _TEXT_POSITIONS[self.command]], text]
        if hyphenated := [at for at, word in enumerate(arguments) if word.startswith("-")]:
            arguments.insert(hyphenated[0], "--")
        return " ".join(map(machine.quoted, ["p2p", self.command, *self.options, *arguments]))


def _find_option(word: str, parser: argparse.ArgumentParser) -> argparse.Action | None:
    """Return the option that a word names or abbreviates. argparse reports an ambiguous abbreviation later."""
    exact = parser._option_string_actions.get(word.partition("=")[0])
    return exact or next((each[0] for each in parser._get_option_tuples(word)), None)
