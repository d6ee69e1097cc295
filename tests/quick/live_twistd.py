"""The README's two `twistd` commands, on free ports."""

from __future__ import annotations

from pathlib import Path

import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.live.processes import Process, free_port, twisted_command


@pytest_twisted.ensureDeferred
async def test_second_twistd_finds_the_genesis_and_typed_lines_cross_both_ways(tmp_path: Path, request) -> None:
    def twistd(name: str, *options: str) -> Process:
        process = Process(twisted_command("twistd", "-n", "p2p", *options), tmp_path, name)
        request.addfinalizer(process.destroy)
        return process

    first_port, second_port = free_port(), free_port()
    genesis = twistd("genesis", "--genesis", "--port", str(first_port))
    await deferToThread(genesis.wait_output, "as a genesis peer")
    second = twistd("second", "--port", str(second_port))
    await deferToThread(genesis.wait_output, f"joined (127.0.0.1:{second_port})")
    await deferToThread(second.wait_output, f"joined (127.0.0.1:{first_port})")

    genesis.say("hello from the genesis")
    await deferToThread(second.wait_output, "hello from the genesis")
    second.say("hello back")
    await deferToThread(genesis.wait_output, "hello back")
