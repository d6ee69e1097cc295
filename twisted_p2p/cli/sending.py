"""The subcommands `p2p send` and `p2p ask`, which take messages from the command line or standard input."""

from __future__ import annotations

import json
import time
from argparse import Namespace
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NoReturn

from twisted_p2p.cli import show
from twisted_p2p.cli.client import Ended, Peer, StandsStill, TooBig
from twisted_p2p.cli.screen import Screen, WrongUse
from twisted_p2p.nodes import wording
from twisted_p2p.run.exitcodes import DONE, NO
from twisted_p2p.store.textinput import Line, Lines, faults_text, whole_text
from twisted_p2p.web.running import BODY_MAX

_TOGETHER = 500
"""The maximum number of lines in one request to the peer."""
_TOGETHER_SIZE = 500_000
"""The maximum number of bytes per read. JSON encoding may triple the size, and request bodies are limited."""
_INPUT = "-"
"""The `--value` argument that selects standard input."""
_NO_JSON = "{}. Strings need double quotes. If all lines form one value, omit --lines."
"""The error for lines that are not JSON. The placeholder is the parse error of the first such line."""
_TOO_BIG = "too large for a message. Send it in smaller parts, or share it as a file: p2p share FILE"


def send(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p send`. Return 0 once another peer has the message or, with --wait-all, once all peers have it."""
    if options.lines and (options.text is not None or options.value not in (None, _INPUT)):
        raise WrongUse("--lines reads standard input and cannot be combined with TEXT or --value JSON.")
    said = _request_fields(options)
    said["wait"] = "all" if options.wait_all else "one"
    answer, refused, began = None, 0, time.monotonic()
    for values, faults in _lines(options, screen) if options.lines else whole(options, screen):
        if values and options.lines:
            answer = _post_lines(peer, screen, said, values, faults, answer)
        elif values:
            answer = peer.ask("POST", "/api/messages", {**said, "values": [*values.values()]}, options.timeout)
        refused += len(faults)
        for fault in faults_text(faults):
            screen.complain(f"Not sent: {fault}")
    if answer is None:
        return NO if refused else DONE
    if options.json:
        screen.print_json([answer])
    missing = [*answer["waiting"], *answer["silent"], *answer["lost"]]
    if answer["has"] and not (options.wait_all and missing):
        if options.wait_all and not options.json:
            whose = f"Delivered to all {answer['of']} peers" if answer["of"] > 1 else "Delivered to 1 peer"
            screen.print([f"{whose} in {time.monotonic() - began:.1f} s."])
        return NO if refused else DONE
    if answer["of"]:
        screen.complain(_why_not(answer, peer.ask("GET", "/api/peers"), options.timeout))
    elif peer.ask("GET", "/api/status")["ready"]:
        screen.complain("The message is in this peer's log, but there are no other peers in the network to receive it.")
    else:
        screen.complain("This peer has not joined its network yet. The message will be sent after it joins.")
    return NO


def _request_fields(options: Namespace) -> dict[str, Any]:
    """Return the fields common to messages and requests. `to` is omitted to reach all peers."""
    recipient = {} if options.to is None else {"to": options.to}
    return {"topic": options.topic, "timeout": options.timeout, **recipient}


def _post_lines(
    peer: Peer, screen: Screen, said: Mapping[str, Any], values: Mapping[int, Any], faults: list[Line], before: Any
) -> Any:
    """Send a batch of lines through the peer and return its last response.

    Args:
        fields: The other fields of the request.
        values: The messages, by line number.
        faults: Receives the lines that are too large for a message.
        before: The response for earlier lines, or None. After a first success, a stopped peer or a full disk causes
            retries instead of an error, because this command may run for weeks.
    """
    complaint = ""
    while True:
        try:
            return peer.ask("POST", "/api/messages", {**said, "values": [*values.values()]}, said["timeout"])
        except TooBig:
            if len(values) == 1:
                faults += [Line(number, "", _TOO_BIG) for number in values]
                return before
            # The peer rejected the whole batch. Bisect it to find the oversized lines.
            numbers = [*values]
            for half in (numbers[: len(numbers) // 2], numbers[len(numbers) // 2 :]):
                before = _post_lines(peer, screen, said, {number: values[number] for number in half}, faults, before)
            return before
        except (Ended, StandsStill) as error:
            if before is None:
                raise
            why = (
                "The peer has stopped. Waiting for it to restart." if isinstance(error, Ended) else f"{error} Waiting."
            )
        if why != complaint:
            screen.complain(why)
            complaint = why
        peer.pause()


def _why_not(answer: Mapping[str, Any], known: Iterable[Mapping[str, Any]], timeout: float) -> str:
    """Return an error message that lists the peers without a receipt and whether they may still get the message."""
    names = {each["peer"]: show.name_of(each) for each in known}
    text = f"Delivered to {answer['has']} of {answer['of']} peers after {timeout:g} s."
    for field, what in (
        ("waiting", "May still receive it"),
        ("silent", "Version too old to send receipts"),
        ("lost", "Offline for too long to ever receive it"),
    ):
        if answer[field]:
            text += f" {what}: {wording.names_text(names.get(each, each[:8]) for each in answer[field])}."
    return text


Batch = tuple[dict[int, Any], list[Line]]
"""The messages for one request, by line number, and the lines that cannot be sent."""


def whole(options: Namespace, screen: Screen) -> Iterator[Batch]:
    """Yield the single message from the command line or, failing that, from standard input. Empty input yields nothing.

    Raises:
        CommandLineError
    """
    if options.text is not None or options.value not in (None, _INPUT):
        yield {0: _value_of(options, screen)}, []
    elif data := screen.read():
        said = _text_of(data, screen)
        yield {0: said if options.value is None else _json_of(said)}, []


def _text_of(data: bytes, screen: Screen) -> str:
    """Decode standard input and strip the final line ending. Raises CommandLineError."""
    try:
        text = whole_text(data, screen.encoding)
    except ValueError as error:
        raise WrongUse(f"Standard input is not text (use p2p share for binary files): {error}") from None
    return text.removesuffix("\n").removesuffix("\r")


def _value_of(options: Namespace, screen: Screen) -> Any:
    """Return the value given on the command line, or None. Raises CommandLineError."""
    if options.text is not None and options.value is not None:
        raise WrongUse("Give either a text argument or --value, not both.")
    if options.value is None:
        return options.text
    return _json_of(_text_of(screen.read(), screen) if options.value == _INPUT else options.value)


def _json_of(text: str) -> Any:
    """Decode the JSON of --value. Raises CommandLineError."""
    try:
        return _parsed(text)
    except ValueError as error:
        raise WrongUse(f"--value is {error}. Strings need double quotes: --value '\"hello\"'.") from None


def _parsed(text: str) -> Any:
    """Decode a JSON value. Raises ValueError with a message that completes the sentence "The value is …"."""
    try:
        value = json.loads(text, parse_constant=_refuse_constant)
        json.dumps(value, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        raise ValueError("not valid JSON: unpaired surrogate (\\ud800 to \\udfff)") from None
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, character {error.colno}" if "\n" in text else f"character {error.colno}"
        raise ValueError(f"not valid JSON: {error.msg} at {where}") from None
    except (ValueError, RecursionError) as error:
        raise ValueError(f"not valid JSON: {error}") from None
    return value


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not allowed")


def _lines(options: Namespace, screen: Screen) -> Iterator[Batch]:
    """Yield the lines of standard input as they arrive, batching lines that arrive together."""
    source, cut, is_end = screen.source, Lines(BODY_MAX, screen.encoding), False
    is_json, is_first = options.value == _INPUT, True
    while not is_end:
        # Unlike `read`, `read1` returns the available data immediately, so a line never waits for the next line.
        data = source.read1(_TOGETHER_SIZE)  # type: ignore[attr-defined]  # a BufferedReader method
        is_end = not data
        lines = cut.feed(data)
        if lines and is_first and is_json:
            # Stop if the first line is invalid: in multi-line JSON or a table, later lines may be valid by accident.
            for fault in faults_text(_batch(lines[:1], is_json)[1]):
                raise WrongUse(f"Nothing was sent: {fault}")
        is_first = is_first and not lines
        for begin in range(0, len(lines), _TOGETHER):
            yield _batch(lines[begin : begin + _TOGETHER], is_json)


def _batch(lines: Iterable[Line], is_json: bool) -> Batch:
    values, faults, why = dict[int, Any](), list[Line](), ""
    for line in lines:
        if line.fault:
            faults.append(line)
        elif not is_json:
            values[line.number] = line.text
        elif not line.text.isspace():
            try:
                values[line.number] = _parsed(line.text)
            except ValueError as error:
                why = why or _NO_JSON.format(error)
                faults.append(Line(line.number, "", why))
    return values, faults


def ask(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p ask`. Return 0 if any peer responded."""
    question = {"value": _value_of(options, screen), **_request_fields(options)}
    answers = peer.ask("POST", "/api/questions", question, options.timeout)
    if options.json:
        screen.print_json(answers)
    else:
        screen.print(show.answer_lines(answers, screen.paint))
    status = peer.ask("GET", "/api/status")
    others = 1 if options.to else status["peers"] - 1
    if not status["ready"]:
        screen.complain("This peer has not joined its network yet.")
    elif len(answers) < others:
        screen.complain(f"{len(answers)} of {others} peers responded within {options.timeout:g} s.")
    elif not others:
        screen.complain("There are no other peers in the network.")
    return DONE if answers else NO
