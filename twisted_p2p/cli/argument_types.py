"""argparse types and actions for the arguments of `p2p`."""

import argparse
from typing import Any

from twisted_p2p.store.text_decoding import decode_argument


class StoreOnce(argparse.Action):
    """Stores a value, and rejects an option that is repeated with another value. argparse would keep only the last."""

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, values: Any, option: str | None = None
    ) -> None:
        """Handle one occurrence of the argument."""
        given = vars(namespace).setdefault("_given", {})
        if given.setdefault(self.dest, values) != values:
            raise argparse.ArgumentError(self, "is repeated with different values: give it once.")
        setattr(namespace, self.dest, values)


class NoRecipient(argparse.Action):
    """Rejects `--to`. argparse would expand it to `--topic`, and `p2p share --to bob` would notify all peers."""

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, values: Any, option: str | None = None
    ) -> None:
        """Handle one occurrence of the argument."""
        raise argparse.ArgumentError(self, "only p2p send and p2p ask take a recipient. For a topic, use --topic.")


def require_value(word: str) -> str:
    """Reject an empty argument, which usually comes from an unset shell variable."""
    if not word:
        raise argparse.ArgumentTypeError("the value is empty. Check the variable that it comes from.")
    return word


def parse_name(word: str) -> str:
    """Parse a non-empty string."""
    return parse_text(require_value(word))


def parse_recipient(word: str) -> str:
    """Parse the value of `--to`."""
    if not word:
        raise argparse.ArgumentTypeError("the recipient is empty. Name a peer, or omit --to to reach all peers.")
    return parse_text(word)


def parse_text(word: str) -> str:
    """Decode an argument as UTF-8 even in a minimal locale, such as cron's, where Python would garble "é"."""
    try:
        return decode_argument(word)
    except UnicodeDecodeError:
        raise argparse.ArgumentTypeError("not valid UTF-8; convert the text with iconv") from None


def parse_port(text: str) -> int:
    """Parse a port number."""
    if not (text.isascii() and text.isdigit() and len(text) <= 9 and 0 < int(text) < 65_536):
        raise argparse.ArgumentTypeError(f"{text!r} is not a port number from 1 to 65535")
    return int(text)


def parse_seconds(text: str) -> float:
    """Parse a timeout in seconds."""
    try:
        seconds = float(text)
    except ValueError:
        seconds = -1.0
    if not 0 <= seconds <= 86_400:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seconds from 0 to 86400")
    return seconds


def parse_cursor(text: str) -> int:
    """Parse a log cursor."""
    if not (text.isascii() and text.isdigit() and len(text) <= 16):
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a cursor; give the cursor of the last message that you received"
        )
    return int(text)
