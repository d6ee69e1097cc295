"""A peer whose package is replaced on disk reports that."""

import shutil
import sys

from tests.live.processes import ROOT, Peers
from twisted_p2p.system.installation import REPLACED

PROGRAM = """
import asyncio, pathlib, subprocess, sys, traceback
from twisted_p2p import AsyncNetwork, Network
from twisted_p2p.testing import MemoryNetwork

def run_p2p(*words):
    command = sys.executable, "-P", "-m", "twisted_p2p", *words, "--data-dir", "data"
    done = subprocess.run(command, capture_output=True, text=True)
    return done.stdout + done.stderr

def fail(call):
    try:
        call()
    except ImportError as error:
        return "".join(traceback.format_exception_only(error))

async def open_dictionary():
    async with AsyncNetwork() as other:
        await other.dictionary("d")

def report(name, text):
    print(name, sys.argv[1] in " ".join(text.split()))

pathlib.Path("file").write_text("content")
with Network(data_dir="data") as peer:
    node = MemoryNetwork().node()
    report("before", run_p2p("doctor"))
    for name in "nodes/files/file_manager.py", "nodes/dictionary/replica.py", "nodes/joining/caught_up.py":
        pathlib.Path("twisted_p2p", name).write_text("from twisted_p2p.errors import NewError")
    report("doctor", run_p2p("doctor"))
    report("share", run_p2p("share", "file"))
    report("set", run_p2p("set", "d", "key", "value"))
    report("Network.share", fail(lambda: peer.share(b"content")))
    report("Network.dictionary", fail(lambda: peer.dictionary("d")))
    report("Network.when_caught_up", fail(peer.when_caught_up))
    report("AsyncNetwork.dictionary", fail(lambda: asyncio.run(open_dictionary())))
    report("Node.dictionary", fail(lambda: node.dictionary("d")))
"""
MEMORY_PROGRAM = """
import pathlib, sys
from twisted_p2p import Network

class Model:
    __pydantic_validator__ = None

with Network() as peer:
    for name in "nodes/codec/pydantic_models.py", "threaded/control_socket.py", "web/user_pages.py":
        pathlib.Path("twisted_p2p", name).write_text("from twisted_p2p.errors import NewError")
    for call in sys.argv[2:]:
        try:
            eval(call)
        except ImportError as error:
            if sys.argv[1] in "".join(getattr(error, "__notes__", ())):
                print(call)
"""


def test_doctor_and_failed_calls_name_the_replacement(peers: Peers) -> None:
    shutil.copytree(ROOT / "twisted_p2p", peers.folder / "twisted_p2p")  # the program imports from its own folder
    program = peers.process(sys.executable, "-c", PROGRAM, REPLACED)
    assert program.wait_end() == 0, program.output
    before, *after = program.stdout.splitlines()
    assert (before, len(after)) == ("before False", 8), program.output
    assert all(line.endswith(" True") for line in after), program.output


def test_first_use_of_the_web_server_or_of_pydantic_names_the_replacement(peers: Peers) -> None:
    shutil.copytree(ROOT / "twisted_p2p", peers.folder / "twisted_p2p")
    calls = [
        "peer.open_page(0)",
        "peer.broadcast(Model())",
        "peer.subscribe('t', type=Model)",
        "Network(data_dir='data').start()",
    ]
    program = peers.process(sys.executable, "-c", MEMORY_PROGRAM, REPLACED, *calls)
    assert (program.wait_end(), program.stdout.splitlines()) == (0, calls), program.output
