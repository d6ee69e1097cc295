"""Programs that run with other options of the interpreter."""

import sys

from tests.live.processes import Peers

LAZY_PROGRAM = """
import atexit, pathlib
from twisted_p2p import Network

first, second = Network(), Network()
atexit.register(lambda: print(second.ask(first.id, "at exit")))
first.start()
second.start()
first.on_direct(lambda request: request.value)
second.join_network(*first.address)
messages = second.subscribe("t")
first.broadcast("hello", topic="t")
print(next(messages).value)
print(second.fetch(first.share(b"file")).decode())
first.dictionary("d")["key"] = "value"
print(first.dictionary("d")["key"])
first.serve_tunnel("t", lambda connection, peer: connection.close(), allow=[second.id])
second.open_tunnel(first.id, "t").close()
pathlib.Path("pages").mkdir()
first.open_page(0, folder="pages")
"""
MEMORY_PROGRAM = """
import gc, pathlib
from twisted_p2p.testing import MemoryNetwork

def use():
    network = MemoryNetwork()
    first, second = network.node(), network.node()
    network.settle()
    first.dictionary("d")["key"] = "value"
    network.result(second.fetch(network.result(first.share("folder")), "copy"))
    network.kill(first)
    network.restart(first).dictionary("d")
    network.advance(5)
    return network

pathlib.Path("folder").mkdir()
pathlib.Path("folder/file").write_text("content")
use()
gc.collect()
kept_until_exit = use()
"""


def test_peers_work_without_warnings_with_all_imports_lazy(peers: Peers) -> None:
    program = peers.process(sys.executable, "-X", "lazy_imports=all", "-W", "error", "-c", LAZY_PROGRAM)
    assert (program.wait_end(), program.stdout) == (0, "hello\nfile\nvalue\nat exit\n"), program.output


def test_memory_network_causes_no_warning(peers: Peers) -> None:
    program = peers.process(sys.executable, "-W", "error", "-c", MEMORY_PROGRAM)
    assert (program.wait_end(), program.stderr) == (0, "")
