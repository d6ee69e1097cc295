"""A Kubernetes-style rolling update, using the commands in docs/operate with one host per peer.

Each host is a network namespace in which one name resolves to all hosts. The test is skipped without namespaces. It
uses two peers, or with --full six, as in docs/operate/kubernetes.yaml.
"""

import json
import re
import shutil
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.live.netlab import Lab, available
from tests.live.processes import ROOT, Host, Peers, Process, wait_until
from twisted_p2p.cli.client import ControlClient, PeerUnavailable, RequestRejected

OPERATE = ROOT / "docs" / "operate"
NETNS = Path("/etc/netns")
"""The files that `ip netns exec` mounts over those in /etc."""


@attrs.define
class Pod:
    """A peer with a fixed host and data directory."""

    name: str
    host: Host
    folder: Path
    key: Path
    process: Process | None = None

    @property
    def command(self) -> list[str]:
        """The command line from the Containerfile and the StatefulSet."""
        (entry,) = re.findall(r"^ENTRYPOINT (.+)$", (OPERATE / "Containerfile").read_text(), re.MULTILINE)
        (more,) = re.findall(r"^ +args: (.+)$", (OPERATE / "kubernetes.yaml").read_text(), re.MULTILINE)
        program, *words = [*json.loads(entry), *json.loads(more)]
        assert program == "p2p"
        here = {"$(POD_IP)": self.host.address, "$(POD_NAME)": self.name, "/data": str(self.folder)}
        here["/key/network.key"] = str(self.key)
        for name, value in here.items():
            words = [word.replace(name, value) for word in words]
        return [*self.host.command, sys.executable, "-m", "twisted_p2p", *words]

    @property
    def peer(self) -> ControlClient:
        return ControlClient(self.folder)

    def is_ready(self) -> bool:
        """Return the result of the Kubernetes readiness probe."""
        try:
            return bool(self.peer.request("GET", "/readyz"))
        except PeerUnavailable, RequestRejected:
            return False

    def knows(self, count: int) -> bool:
        """Return whether the peer's network has `count` peers."""
        return bool(self.peer.request("GET", "/api/status")["peers"] == count)


@pytest.fixture
def pods(request: pytest.FixtureRequest, tmp_path: Path, peers: Peers) -> Iterator[list[Pod]]:
    """Yield pods on hosts where the name p2p resolves to all of them."""
    why_not = available()
    if why_not:
        pytest.skip(why_not)
    key = tmp_path / "network.key"
    key.write_text("1e9ce9a6a3fbd3a1cf5dd1f1b4a0e7c2")
    key.chmod(0o600)
    with Lab(hosts=6 if request.config.getoption("full") else 2) as lab:
        names = "127.0.0.1 localhost\n" + "".join(f"{host.address} p2p\n" for host in lab.hosts)
        folders = [NETNS / host.command[-1] for host in lab.hosts]
        for folder in folders:
            folder.mkdir(parents=True)
            (folder / "hosts").write_text(names)
        try:
            yield [Pod(f"p2p-{i}", host, tmp_path / f"data{i}", key) for i, host in enumerate(lab.hosts)]
            peers.destroy()
        finally:
            for folder in folders:
                shutil.rmtree(folder)


@pytest.mark.real_start  # `ip netns exec` provides the hosts file
def test_rolling_update_loses_and_duplicates_no_message(pods: list[Pod], peers: Peers) -> None:
    """Each peer restarts once the previous peer is ready."""
    for pod in pods:
        pod.process = peers.process(*pod.command, name=pod.name)
    for pod in pods:
        wait_until(lambda pod=pod: pod.is_ready() and pod.knows(len(pods)), pod.name)
    sent = []
    for i, pod in enumerate(pods):
        assert pod.process is not None
        other = pods[(i + 1) % len(pods)].peer
        pod.peer.request("POST", "/api/messages", {"value": f"{i} before"})
        pod.process.send_signal(signal.SIGTERM)
        assert pod.process.wait_end() == 0
        other.request("POST", "/api/messages", {"value": f"{i} meanwhile"})
        pod.process = peers.process(*pod.command, name=f"{pod.name}-again")
        wait_until(pod.is_ready, f"{pod.name} again")
        sent += [f"{i} before", f"{i} meanwhile"]
    for pod in pods:
        received: list[str] = []
        for line in pod.peer.events("/api/events?after=0&own=1"):
            event = json.loads(line)
            received += [event["message"]] if event["event"] == "message" else []
            if len(received) == len(sent):
                break
        assert sorted(received) == sorted(sent), pod.name
