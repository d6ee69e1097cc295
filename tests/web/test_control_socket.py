"""Tests for the location and clean-up of the control socket."""

import os
import shutil
import sys
import tempfile
from pathlib import Path
from unittest import skipIf

from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import logged
from tests.systems import posix_only
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.admin import AdminHandlers
from twisted_p2p.web.control_socket import ControlSocket
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.running_peers import SOCKET, is_stale_entry, socket_address


class ControlSocketTests(SynchronousTestCase):
    """Tests for `ControlSocket` and its registry entry."""

    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.reactor = MemoryReactorClock()
        self.running = self.short_folder() / "state" / "running"
        self.log = logged(self)

    def start(self, data_dir: Path | None) -> ControlSocket:
        overview = NodeOverview(self.network.node(), self.network.world.seconds, data_dir)
        control = ControlSocket(self.reactor, AdminHandlers(overview, lambda: None, lambda: None), self.running)
        control.start("p2p-5050")
        return control

    def stop(self, control: ControlSocket) -> None:
        stopped = control.stop()
        self.reactor.pump([0, 0, 0])
        self.successResultOf(stopped)

    def short_folder(self) -> Path:
        """Create a folder whose path is short enough for a socket, wherever the tests run."""
        folder = Path(tempfile.mkdtemp()).resolve()
        self.addCleanup(shutil.rmtree, folder)
        return folder

    @posix_only("Python has no Unix sockets on Windows; tests/live/compat/live_windows.py covers the fallback")
    def test_socket_is_private_in_the_data_directory_and_registered_until_stop(self) -> None:
        folder = self.short_folder()
        (folder / SOCKET).touch()  # left by a killed peer
        control = self.start(folder)
        ((address, _, _, mode, _),) = self.reactor.unixServers
        self.assertEqual((address, mode), (str(folder / SOCKET), 0o600))
        self.assertFalse((folder / SOCKET).exists())
        self.assertEqual([(entry.name, entry.resolve()) for entry in self.running.iterdir()], [("p2p-5050", folder)])
        self.assertEqual(self.running.stat().st_mode & 0o777, 0o700)
        self.stop(control)
        self.assertEqual([*self.running.iterdir()], [])

    @posix_only("Python has no Unix sockets on Windows; tests/live/compat/live_windows.py covers the fallback")
    def test_ephemeral_peer_keeps_its_socket_in_the_registry_and_cleans_up(self) -> None:
        control = self.start(None)
        self.assertEqual(self.reactor.unixServers[0][0], str(self.running / "p2p-5050" / SOCKET))
        self.stop(control)
        self.assertEqual([*self.running.iterdir()], [])

    @posix_only("symbolic links need privileges on Windows")
    def test_stale_registry_entry_is_replaced(self) -> None:
        self.running.mkdir(parents=True)
        (self.running / "p2p-5050").symlink_to(self.short_folder())
        folder = self.short_folder()
        self.start(folder)
        self.assertEqual((self.running / "p2p-5050").resolve(), folder)

    @posix_only("Python has no Unix sockets on Windows; tests/live/compat/live_windows.py covers the fallback")
    def test_missing_registry_is_tolerated_and_missing_data_directory_is_logged(self) -> None:
        self.running.parent.mkdir()
        self.running.touch()
        self.stop(self.start(self.short_folder()))
        self.assertEqual(len(self.reactor.unixServers), 1)  # its data directory is enough
        self.stop(self.start(Path(self.mktemp()) / ("long" * 40)))
        self.assertIn("the p2p command cannot reach this peer", self.log[-1]["log_format"])

    @skipIf(sys.platform != "linux", "the short path needs /proc; other systems use a port instead")
    def test_overlong_socket_path_gets_a_short_equivalent(self) -> None:
        folder = self.short_folder() / ("long" * 40)
        folder.mkdir()
        with socket_address(folder) as address:
            self.assertLess(len(address), 100)
            self.assertEqual(os.path.realpath(os.path.dirname(address)), os.path.realpath(folder))

    @posix_only("Python has no Unix sockets on Windows; tests/live/compat/live_windows.py covers the fallback")
    def test_leave_is_answered_only_after_the_socket_and_the_registry_entry_are_removed(self) -> None:
        """The client may copy the data directory, or start another peer in it, as soon as it has the response."""
        control, closed = self.start(self.short_folder()), Deferred[None]()
        self.patch(control._port, "stopListening", lambda: closed)
        entries = Deferred.fromCoroutine(control._owner.leave()).addCallback(lambda _: [*self.running.iterdir()])
        control.stop()
        self.reactor.pump([0, 0, 0])
        self.assertNoResult(entries)
        closed.callback(None)
        self.assertEqual(self.successResultOf(entries), [])

    def test_recent_registry_entry_is_not_stale(self) -> None:
        entry = self.short_folder()
        self.assertFalse(is_stale_entry(entry))
        os.utime(entry, (0, 0))
        self.assertTrue(is_stale_entry(entry))
