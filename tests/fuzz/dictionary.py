"""Fuzzes the writes, requests and pages of a shared dictionary."""

import base64
import contextlib
import zlib
from functools import cache

import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from tests.fuzz.choices import Choices
from tests.fuzz.mutation import mutated
from twisted_p2p.core.token_buckets import OverdraftBucket
from twisted_p2p.errors import AskError
from twisted_p2p.nodes.codec.messages import Message
from twisted_p2p.nodes.dictionary.components import LoadedDictionary
from twisted_p2p.nodes.dictionary.entry_exchange import check_progress
from twisted_p2p.nodes.dictionary.page_codec import unpack
from twisted_p2p.nodes.dictionary.replica import row_of
from twisted_p2p.nodes.direct_messaging import Direct
from twisted_p2p.testing import MemoryNetwork

PEER = "a" * 64
PARTS = ",".join(map(str, range(1024)))
WRITES = ('["k",5,{"a":[1.5,null]}]', '["k",6]', '["ann",9007199254740991,"x","later"]')
REQUESTS = ('"who"', '["sums","00"]', f'["give",[{PARTS}],"",65536]', '["give",[0,7,1023],"k",65536]')
PAGES = (f'[["{PEER}"],[["k",7,0,3],["l",8,0]]]', "[[],[]]", f'[["{PEER}","{PEER}"],[["",1,1,"x"]]]')
EDGE_VALUES = (
    "0",
    "-1",
    "9007199254740992",
    "1e400",
    "null",
    '"1"',
    "[]",
    "1.5",
    "true",
    '"\\ud800"',
    "1E2",
    "[[[1]]]",
)


@cache
def opened() -> LoadedDictionary:
    """Return the dictionary of a peer without neighbours."""
    return MemoryNetwork().node().dictionaries.open("d")


def fuzz_dictionary(data: bytes) -> None:
    """Check that any input is stored or ignored, and that a request yields a readable response or AskError."""
    choices, dictionary = Choices(data), opened()
    text = choices.pick((*WRITES, *REQUESTS, *PAGES))
    for _ in range(choices.below(3)):
        text = text.replace(choices.pick(("0", "5", "7", '"k"', '"x"', f'"{PEER}"')), choices.pick(EDGE_VALUES), 1)
    line = mutated(text.encode(), choices) if choices.chance(2) else text.encode()
    page = base64.b64encode(zlib.compress(line)).decode()
    for untrusted in (page, choices.rest().decode("latin-1")):
        with contextlib.suppress(ValueError):
            dictionary.replica.merge(unpack(untrusted))
    with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        value = msgspec.json.decode(line)
        row = row_of(Message(value, 0.0, PEER, 1, 1, "0" * 64))
        dictionary.replica.merge([] if row is None else [row])
        for request in (value, ["take", page]):
            answer(dictionary, request)
    entries = dictionary.replica.entries
    found = entries.root(), len(entries)
    entries._is_torn = True  # force a recount
    assert (len(entries), entries.root()) == found[::-1]
    assert sorted(entries.keys()) == entries.keys()
    for key in entries.keys():  # noqa: SIM118  # not a dict
        msgspec.json.decode(entries.value(key))


def answer(dictionary: LoadedDictionary, request: object) -> None:
    """Send a request, and parse the response as another peer would."""
    dictionary.server._work = OverdraftBucket(1e9, 1e9)  # disable the rate limit
    answers: list[object] = []
    direct = Direct(request, PEER, dictionary.replica.topic, 0.0, True)
    Deferred.fromCoroutine(dictionary.server.answer(direct)).addBoth(answers.append)
    [found] = answers
    if isinstance(found, Failure):
        assert found.check(AskError), found
    elif isinstance(found, list) and isinstance(request, list) and request[0] == "give":
        check_progress(unpack(found[0]), request[1], found[1], request[2], found[2])
