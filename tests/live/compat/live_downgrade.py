"""The manual's step before a downgrade lets release 2.0.0 continue where a named consumer has stopped."""

import re
import sys

import pytest

from tests.live.processes import ROOT, TIMEOUT
from tests.released import HERE, unpack
from twisted_p2p import Network

PROGRAM = f"""
import sys

from twisted_p2p import Network

def handle(message):
    sys.stdout.write(f"handled {{message.value}}\\n")  # in one write, because the main thread prints too

port, name = sys.argv[1:]
with Network("127.0.0.1", data_dir="worker") as peer:
    peer.subscribe("jobs", handle, **({{"name": name}} if name else {{}}))
    peer.join_network("127.0.0.1", int(port), timeout={TIMEOUT})
    print("joined")
    sys.stdin.read()
"""


@pytest.mark.parametrize(("takes_step", "handled"), [(True, ["downgraded"]), (False, ["named", "downgraded"])])
def test_downgrade_repeats_the_messages_of_a_named_consumer_only_without_the_step(peers, tmp_path, takes_step, handled):
    released = unpack(HERE / "2.0.0" / "code.tar.xz", tmp_path / "code")

    def run(code, job, name=""):
        """Run the worker until it has handled a new job, and return all jobs of that run."""
        worker = peers.process("env", f"PYTHONPATH={code}", sys.executable, "-c", PROGRAM, str(sender.port), name)
        worker.wait_output("joined")
        sender.broadcast(job, "jobs")
        worker.wait_output(f"handled {job}")
        worker.end_input()
        assert worker.wait_end() == 0, worker.output
        return re.findall(r"handled (\w+)", worker.stdout)

    with Network("127.0.0.1", genesis=True, port=0) as sender:
        assert run(released, "first") == ["first"]
        assert run(ROOT, "named", name="worker") == ["named"]
        if takes_step:
            assert run(ROOT, "unnamed") == ["unnamed"]
        assert run(released, "downgraded") == handled
