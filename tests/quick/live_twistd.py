"""The README's two `twistd` commands, on free ports and in a network of their own."""

import secrets
from pathlib import Path

import pytest_twisted
from twisted.internet import reactor
from twisted.internet.task import deferLater

from tests.live.processes import POLL, TIMEOUT, Process, free_port, twisted_command


async def printed(process: Process, text: str) -> None:
    """Run the reactor until a process has printed the text."""
    end = reactor.seconds() + TIMEOUT
    while text not in process.output:
        assert process.popen.poll() is None and reactor.seconds() < end, f"no {text!r} in:\n{process.output}"
        await deferLater(reactor, POLL)


@pytest_twisted.ensureDeferred
async def test_second_twistd_finds_the_genesis_and_typed_lines_cross_both_ways(tmp_path: Path, request) -> None:
    # The second peer tries port 5050 first. In the default network, it would join the user's own genesis there.
    network = f"test-{secrets.token_hex(4)}"

    def twistd(name: str, *options: str) -> Process:
        process = Process(twisted_command("twistd", "-n", "p2p", "--network", network, *options), tmp_path, name)
        request.addfinalizer(process.destroy)
        return process

    first_port, second_port = free_port(), free_port()
    genesis = twistd("genesis", "--genesis", "--port", str(first_port))
    await printed(genesis, "as a genesis peer")
    second = twistd("second", "--port", str(second_port))
    await printed(genesis, f"joined (127.0.0.1:{second_port})")
    await printed(second, f"joined (127.0.0.1:{first_port})")

    genesis.say("hello from the genesis")
    await printed(second, "hello from the genesis")
    second.say("hello back")
    await printed(genesis, "hello back")
