"""The caller, and not the reactor, imports the web server, so that the peer keeps serving its links meanwhile."""

import sys

import pytest

from tests.live.processes import Peers

PROGRAM = """
import sys, threading
from twisted_p2p import Network

class Watcher:
    def find_spec(self, name, path, target=None):
        if name == "twisted_p2p.web.routing_table":
            print(threading.current_thread().name)

sys.meta_path.insert(0, Watcher())
with Network(data_dir=sys.argv[1] or None) as peer:
    peer.open_page(0)
"""


@pytest.mark.parametrize("data_dir", ["", "data"], ids=["page", "control socket"])
def test_caller_imports_the_web_server(peers: Peers, data_dir: str) -> None:
    program = peers.process(sys.executable, "-c", PROGRAM, data_dir)
    assert (program.wait_end(), program.stdout) == (0, "MainThread\n"), program.output
