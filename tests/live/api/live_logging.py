"""Routing of the library's log messages, with and without Twisted's logging configured."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.patient import DEFINE_PATIENT

PROGRAM = DEFINE_PATIENT
PROGRAM += """
import logging, sys, threading
from twisted.logger import Logger
from twisted.python import log
from twisted_p2p import Network

{setup}
heard = threading.Event()

def fail(message):
    heard.set()
    raise ZeroDivisionError

with Network(config=PATIENT) as one, Network(config=PATIENT) as other:
    other.on_message(fail)
    other.join_network("127.0.0.1", one.port)
    one.broadcast("hello")  # may still be queued in the peer's thread when the call returns
    heard.wait(60)
    other.when_caught_up()  # the callback has returned, so its error is logged
    Logger(namespace="p2p").warn("as refusals are")  # the namespace of everything that `p2p run` prints
    print(len([*other.messages(after=10**15, timeout=0)]))
"""
FORMAT = "%(levelname)s %(name)s %(filename)s %(message)s"
BASIC = f"logging.basicConfig(level=logging.DEBUG, format={FORMAT!r})"
WARNING = "is beyond the end of this peer's log"
FAILURE = "An application callback failed"


@pytest.mark.parametrize(
    ("setup", "prefixes"),
    [
        ("", ("", "The cursor")),
        (BASIC, ("CRITICAL twisted_p2p calls.py ", "WARNING twisted_p2p reader.py The cursor")),
        (f"{BASIC}; log.PythonLoggingObserver('mine').start()", ("CRITICAL mine ", "WARNING mine ")),
        (f"{BASIC}; log.startLogging(sys.stderr)", ("20", "20")),
    ],
    ids=["nothing", "logging", "observer", "twisted"],
)
def test_errors_and_warnings_reach_the_configured_logger_once_with_their_level(
    setup: str, prefixes: tuple[str, str]
) -> None:
    program = [sys.executable, "-c", PROGRAM.format(setup=setup)]
    log_lines = subprocess.run(program, capture_output=True, text=True, timeout=60, check=True).stderr.splitlines()
    for text, prefix in zip((FAILURE, WARNING), prefixes, strict=True):
        lines = [line for line in log_lines if text in line and line.startswith(prefix)]
        assert len(lines) == 1, log_lines
    for text in (WARNING, "as refusals are"):
        [line] = [line for line in log_lines if text in line]
        assert line.startswith(prefixes[1].partition(" reader.py")[0].removesuffix("The cursor"))


IN_DICT_CONFIG = """
import asyncio, logging, logging.config, sys
from twisted_p2p import AsyncNetwork, Network

def converse():
    with Network(genesis=True, data_dir=sys.argv[1]) as one, Network() as other:
        other.join_network("127.0.0.1", one.port)
        other.on_message(lambda message: 1 / 0)  # logs an error
        one.who_has(one.broadcast("hello"))
        other.when_caught_up()
        other.dictionary("d").when_complete()
        one.group("staff")

async def start_and_stop():
    async with AsyncNetwork(genesis=True) as peer:
        await peer.when_caught_up()

class Forwarder(logging.NullHandler):
    def __init__(self):
        super().__init__()
        converse()
        asyncio.run(start_and_stop())
        self.peer = Network(genesis=True)
        self.peer.start()

    def close(self):
        self.peer.stop()
        print("stopped")
        super().close()

logging.basicConfig(level=logging.DEBUG)
plain = {"version": 1, "disable_existing_loggers": False}
logging.config.dictConfig({**plain, "handlers": {"peer": {"()": Forwarder}}, "loggers": {"a": {"handlers": ["peer"]}}})
print("started")
logging.config.dictConfig(plain)  # closes the handler
print("configured")
"""


def test_peers_start_and_stop_while_dict_config_holds_the_lock_of_logging(tmp_path: Path) -> None:
    program = [sys.executable, "-c", IN_DICT_CONFIG, str(tmp_path / "data")]
    printed = subprocess.run(program, capture_output=True, text=True, timeout=60, check=True).stdout
    assert printed.split() == ["started", "stopped", "configured"]
