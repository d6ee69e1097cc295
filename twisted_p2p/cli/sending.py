"""The commands `p2p send` and `p2p ask`. They take messages from the command line or from standard input."""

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
"""The most lines in one request to the peer."""
_TOGETHER_SIZE = 500_000
"""The most bytes that are read at once. As JSON they may be three times as long, and a request has a limit."""
_INPUT = "-"
"""With this --value the value is read from standard input."""
_NO_JSON = "{}. A text needs double quotes; if all lines together are one value, leave out --lines."
"""The error for lines that are no JSON, with what is wrong with the first of them."""
_TOO_BIG = "more than a message may have. Send it in smaller parts, or as a file by: p2p share FILE"


def send(peer: Peer, screen: Screen, options: Namespace) -> int:
    """Run `p2p send`. It returns 0 once another peer has the message, with --wait-all once all peers have it."""
    if options.lines and (options.text is not None or options.value not in (None, _INPUT)):
        raise WrongUse("--lines sends what comes by standard input: give no other text.")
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
            whose = f"All {answer['of']} have it" if answer["of"] > 1 else "The other one has it"
            screen.print([f"{whose}, after {time.monotonic() - began:.1f} s."])
        return NO if refused else DONE
    if answer["of"]:
        screen.complain(_why_not(answer, peer.ask("GET", "/api/peers"), options.timeout))
    elif peer.ask("GET", "/api/status")["ready"]:
        screen.complain("Nobody else is in the network.")
    else:
        screen.complain("This peer has not joined its network yet. It sends this once it has.")
    return NO


def _request_fields(options: Namespace) -> dict[str, Any]:
    """The fields that messages and requests have in common. `to` is omitted to reach all peers."""
    recipient = {} if options.to is None else {"to": options.to}
    return {"topic": options.topic, "timeout": options.timeout, **recipient}


def _post_lines(
    peer: Peer, screen: Screen, said: Mapping[str, Any], values: Mapping[int, Any], faults: list[Line], before: Any
) -> Any:
    """Have the peer send some lines, and return its last answer.

    Args:
        said: the other fields of the request.
        values: the messages, by the numbers of their lines.
        faults: gets the lines that are too big for a message.
        before: the answer for earlier lines, or None. If there is one, and the peer ends or its disk is full, wait
            until the peer can go on: this command may run for weeks.
    """
    complaint = ""
    while True:
        try:
            return peer.ask("POST", "/api/messages", {**said, "values": [*values.values()]}, said["timeout"])
        except TooBig:
            if len(values) == 1:
                faults += [Line(number, "", _TOO_BIG) for number in values]
                return before
            # The peer has sent none of them. Find out which are too big.
            numbers = [*values]
            for half in (numbers[: len(numbers) // 2], numbers[len(numbers) // 2 :]):
                before = _post_lines(peer, screen, said, {number: values[number] for number in half}, faults, before)
            return before
        except (Ended, StandsStill) as error:
            if before is None:
                raise
            why = "The peer has ended. Waiting until it is back." if isinstance(error, Ended) else f"{error} Waiting."
        if why != complaint:
            screen.complain(why)
            complaint = why
        peer.pause()


def _why_not(answer: Mapping[str, Any], known: Iterable[Mapping[str, Any]], timeout: float) -> str:
    """The error for a message that some peers do not have: which peers these are, and whether they may still get it."""
    names = {each["peer"]: show.name_of(each) for each in known}
    text = f"{answer['has']} of {answer['of']} have it after {timeout:g} s."
    for field, what in (
        ("waiting", "These may still get it"),
        ("silent", "The version of these is too old to say so"),
        ("lost", "These were away for too long, and never get it"),
    ):
        if answer[field]:
            text += f" {what}: {wording.names_text(names.get(each, each[:8]) for each in answer[field])}."
    return text


Batch = tuple[dict[int, Any], list[Line]]
"""Messages that are sent in one request, by the numbers of their lines, and the lines that can't be sent."""


def whole(options: Namespace, screen: Screen) -> Iterator[Batch]:
    """The one message of the command line or, if there is none, of standard input. Nothing if that is empty.

    Raises:
        WrongUse
    """
    if options.text is not None or options.value not in (None, _INPUT):
        yield {0: _value_of(options, screen)}, []
    elif data := screen.read():
        said = _text_of(data, screen)
        yield {0: said if options.value is None else _json_of(said)}, []


def _text_of(data: bytes, screen: Screen) -> str:
    """The text on standard input, without the end of its last line. Raises WrongUse."""
    try:
        text = whole_text(data, screen.encoding)
    except ValueError as error:
        raise WrongUse(f"Standard input is no text (for other files there is p2p share): {error}") from None
    return text.removesuffix("\n").removesuffix("\r")


def _value_of(options: Namespace, screen: Screen) -> Any:
    """The message of the command line; None if there is none. Raises WrongUse."""
    if options.text is not None and options.value is not None:
        raise WrongUse("There is a text, and also a --value: give one of them.")
    if options.value is None:
        return options.text
    return _json_of(_text_of(screen.read(), screen) if options.value == _INPUT else options.value)


def _json_of(text: str) -> Any:
    """Decode the JSON of --value. Raises WrongUse."""
    try:
        return _parsed(text)
    except ValueError as error:
        raise WrongUse(f"--value is {error}. A text needs double quotes: --value '\"hello\"'.") from None


def _parsed(text: str) -> Any:
    """Decode a JSON value. Raises ValueError, whose text completes the sentence "this is …"."""
    try:
        value = json.loads(text, parse_constant=_refuse_constant)
        json.dumps(value, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        raise ValueError("no JSON: it has half a character; \\ud800 to \\udfff stand for one in pairs only") from None
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, character {error.colno}" if "\n" in text else f"character {error.colno}"
        raise ValueError(f"no JSON: {error.msg} at {where}") from None
    except (ValueError, RecursionError) as error:
        raise ValueError(f"no JSON: {error}") from None
    return value


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"it has no {name}")


def _lines(options: Namespace, screen: Screen) -> Iterator[Batch]:
    """The lines of standard input as they arrive. Lines that have arrived together are sent together."""
    source, cut, is_end = screen.source, Lines(BODY_MAX, screen.encoding), False
    is_json, is_first = options.value == _INPUT, True
    while not is_end:
        # `read1` returns what has arrived, where `read` would wait for more. So no line waits for the next one.
        data = source.read1(_TOGETHER_SIZE)  # type: ignore[attr-defined]  # a BufferedReader has it
        is_end = not data
        lines = cut.feed(data)
        if lines and is_first and is_json:
            # In a JSON value of several lines, or in a table, some lines may be JSON by chance.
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
    """Run `p2p ask`. It returns 0 if a peer has answered."""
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
        screen.complain(f"{len(answers)} of {others} answered within {options.timeout:g} s.")
    elif not others:
        screen.complain("Nobody else is in the network.")
    return DONE if answers else NO
