"""Each example starts, does its first piece of work, and exits with an empty standard error.

Other tests check what the examples do. These find the warnings and tracebacks that only a new Python prints.
"""

import re
import signal
import sys

import attrs
import pytest

from tests.live.processes import ROOT, TIMEOUT, free_port, wait_until
from twisted_p2p import Network

EXAMPLES = ROOT / "docs/examples"
EXIT_HANDLER = "import signal, sys; signal.signal(signal.SIGUSR1, lambda *_: sys.exit())"
"""Ends an endless example through the interpreter's normal exit. Ctrl-C would print a traceback, as in any script."""
KEY = "a-key-for-the-examples"


@attrs.frozen
class ExampleRun:
    """How to run an example.

    Attributes:
        arguments: Its command line, in which {port} is a free port, and {address} that of a peer in `network`.
        shown: A text that the example prints once it works.
        stop: The signal that ends it. Without one, its input ends.
        typed: A line for its input.
        log: A pattern for the lines that the example is meant to write to standard error.
        settings: Further arguments for the other peer.
    """

    arguments: str
    shown: str
    stop: signal.Signals | None = None
    network: str = ""
    typed: str = ""
    log: str = ""
    settings: dict = attrs.Factory(dict)


RUNS = {
    "blockchain": ExampleRun("chain 0", "Block 1 by", typed="mine", log=r"#info\] "),
    "bot": ExampleRun("{address}", "Joined", signal.SIGINT, "bot"),
    "cache": ExampleRun("--port {port}", "Uvicorn running", signal.SIGINT, log="^INFO: |^No other peer"),
    "camera": ExampleRun("watch {address}", "Watching", signal.SIGUSR1, "camera"),
    "chat": ExampleRun("0 {address}", "You are", network="chat", typed="hello"),
    "collector": ExampleRun("127.0.0.1 {port}", "readings.roof 20.5", signal.SIGUSR1),
    "consensus": ExampleRun("a key {address}", "Listening", network="consensus", settings={"network_key": KEY}),
    "durable_jobs": ExampleRun("", "0 pending", log="^No other peer"),
    "exactly_once": ExampleRun("ledger.db {address}", "Joined.", signal.SIGINT, "ledger"),
    "files": ExampleRun("folder {address}", "Publishing 1 files", signal.SIGINT, "p2p"),
    "fleet": ExampleRun("server {address}", "0 outstanding", network="fleet", typed="?"),
    "hello": ExampleRun("", "carol received"),
    "indexer": ExampleRun("index.db {address}", "Joined.", signal.SIGINT, "indexed"),
    "jobs": ExampleRun("submit {address}", "[1, 1, 1,", network="jobs"),
    "leader": ExampleRun("{address}", "This peer leads.", signal.SIGUSR1, "leader"),
    "messenger": ExampleRun("ann {address}", "ready", network="mail"),
    "minimal_peer": ExampleRun("{address}", '"hello"', signal.SIGINT, "p2p", settings={"plaintext": True}),
    "office": ExampleRun("127.0.0.1 {port}", "Total: 0", signal.SIGUSR1),
    "sensor": ExampleRun("roof {address}", "; 0 unsent", signal.SIGUSR1, "sensors"),
    "shared_text": ExampleRun("{address}", "Text: hello", network="shared-text", typed="hello"),
    "shopping": ExampleRun("{port} {address}", "Uvicorn running", signal.SIGINT, "shopping", log="^INFO: "),
    "till": ExampleRun("shop {address}", "Sold.", network="sales", typed="250"),
    "web": ExampleRun("{port} {address}", "Uvicorn running", signal.SIGINT, "web", log="^INFO: "),
}


@pytest.mark.parametrize("name", sorted(path.stem for path in EXAMPLES.glob("*.py")))
def test_example_exits_with_an_empty_standard_error(peers, monkeypatch, name):
    assert name in RUNS, "Add the new example to RUNS."
    run, port = RUNS[name], free_port()
    for path, text in {"site/sitecustomize.py": EXIT_HANDLER, "folder/file": "text", "key": KEY}.items():
        (peers.folder / path).parent.mkdir(exist_ok=True)
        (peers.folder / path).write_text(text, encoding="utf-8")
    (peers.folder / "key").chmod(0o600)
    monkeypatch.setenv("PYTHONPATH", str(peers.folder / "site"))
    program = ["-m", "uvicorn", "--app-dir", EXAMPLES, "cache:app"] if name == "cache" else [EXAMPLES / f"{name}.py"]
    with Network(network=run.network or "sensors", genesis=bool(run.network), **run.settings) as other:
        for topic in "jobs", "text", "raft":
            other.on_direct(lambda request: 1, topic=topic)
        arguments = run.arguments.format(port=port, address=f"127.0.0.1:{other.port}").split()
        example = peers.process(sys.executable, *program, *arguments, name=name)
        if name == "collector":
            other.join_network("127.0.0.1", port, timeout=TIMEOUT)
            other.broadcast(20.5, topic="readings.roof")
        if name == "minimal_peer":
            wait_until(lambda: other.peers, "the example's join")
            other.broadcast("hello")
        if run.typed:
            example.say(run.typed)
        example.wait_output(run.shown)
        if run.stop:
            example.send_signal(run.stop)
        else:
            example.end_input()
        assert example.wait_end() in (0, -signal.SIGINT), example.output
    assert [line for line in example.stderr.splitlines() if not (run.log and re.search(run.log, line))] == []
