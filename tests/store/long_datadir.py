"""The tests of `test_datadir.py` that take too long for the unit suite."""

import os

from tests.forked import in_child
from tests.store.test_datadir import DataDirCase, LockCase
from tests.systems import posix_only
from twisted_p2p.errors import DataDirError
from twisted_p2p.store.datadir import DataDir


class LockTests(LockCase):
    """Only one process can use a directory at a time."""

    @posix_only("Windows has no fork")
    def test_error_explains_lock_holder_that_is_not_running(self) -> None:
        """The process may have ended, or may be in another container."""
        holder = self.opened()
        number, _ = in_child(os.getpid, holder.write_pid)
        self.assertIn(f"but process {number}, which locked it, is not running here", self.error_in_other_process())

    @posix_only("Windows has no fork")
    def test_forked_child_does_not_keep_lock_after_close_after_fork(self) -> None:
        holder = self.opened()
        end, go_on = os.pipe()
        ready, write_end = os.pipe()
        child = os.fork()
        if child == 0:
            try:
                os.close(go_on)
                holder.close_after_fork()
                os.write(write_end, b"x")
                os.read(end, 1)
            finally:
                os._exit(0)
        self.assertEqual(os.read(ready, 1), b"x")
        self.assertIn(f"a peer in the parent process ({os.getpid()})", self.error_in_other_process())
        # Imitate a kill, which closes the descriptor without unlocking it.
        os.close(holder._lock)
        holder._lock = -1
        self.opened()
        os.close(go_on)
        os.waitpid(child, 0)
        for descriptor in (end, ready, write_end):
            os.close(descriptor)


class UnusableDirectoryTests(DataDirCase):
    """Errors give the cause, the path and advice."""

    @posix_only("Windows has no fork")
    def test_directory_of_another_user_is_refused(self) -> None:
        if os.geteuid() == 0:
            self.path.mkdir(parents=True)
            self.path.chmod(0o700)
            _, error = in_child(lambda: os.setuid(65534), lambda: DataDir.open(self.path))
            self.assertIsInstance(error, DataDirError)
            self.assertIn(f"Permission denied for the data directory {self.path}", str(error))
