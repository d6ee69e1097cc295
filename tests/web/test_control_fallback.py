"""The control port, for a data directory whose file system has no Unix sockets."""

import os
from pathlib import Path
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.store.fat import ignore_modes
from tests.systems import posix_only
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.control_socket import ControlSocket
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.running_peers import SOCKET, is_peer_running, read_port_file


class NoSocketsReactor(MemoryReactorClock):
    """Fails to bind as on FUSE exFAT, which leaves a regular file behind."""

    def listenUNIX(self, address: str, *_: Any, **__: Any) -> Any:
        Path(address).touch()
        raise CannotListenError(None, address, OSError("Input/output error"))


@posix_only("Windows always uses a port")
class FallbackTests(SynchronousTestCase):
    """The command `p2p` reaches the peer through a port and a token."""

    def setUp(self) -> None:
        root = Path(self.mktemp()).resolve()
        self.home, self.stick = root / "home", root / "stick"
        self.stick.mkdir(parents=True)
        self.patch(os, "environ", {"HOME": str(self.home)})
        self.reactor = NoSocketsReactor()
        network = MemoryNetwork()
        overview = NodeOverview(network.node(), network.world.seconds, self.stick)
        self.control = ControlSocket(
            self.reactor, AdminHandlers(overview, lambda: None, lambda: None), root / "running"
        )
        self.link = root / "running" / "p2p-5050"

    def start(self) -> str:
        """Start the control port, check that the data directory and the link lead to it, and return the token."""
        self.control.start(self.link.name)
        self.assertEqual([interface for _, _, _, interface in self.reactor.tcpServers], ["127.0.0.1"])
        found = read_port_file(self.stick)
        assert found is not None
        self.assertEqual(read_port_file(self.link), found)
        return found[1]

    def stop(self) -> None:
        stopped = self.control.stop()
        self.reactor.pump([0, 0, 0])
        self.successResultOf(stopped)
        self.assertFalse(is_peer_running(self.stick))
        self.assertEqual([*self.home.parent.rglob(SOCKET)], [])

    def test_private_directory_holds_the_token(self) -> None:
        """This needs no home folder."""
        token = self.start()
        self.assertIn(token, (self.stick / SOCKET).read_text(encoding="utf-8"))
        self.assertFalse(self.home.exists())
        self.stop()

    def test_public_directory_does_not_hold_the_token(self) -> None:
        """Other users of the machine cannot control the peer."""
        ignore_modes(self, self.stick)
        token = self.start()
        self.assertEqual(os.listdir(self.stick), [])
        [file] = self.home.rglob(SOCKET)
        self.assertIn(token, file.read_text(encoding="utf-8"))
        self.assertEqual(file.stat().st_mode & 0o077, 0)
        self.stop()
