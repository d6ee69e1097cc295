"""The library's threads start with an empty context, even where Python's threads inherit that of their creator."""

import re
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = """
from contextvars import ContextVar
from twisted_p2p.system.thread_pool import ThreadPool
from twisted_p2p.system.threads import new_thread

variable = ContextVar("variable", default="empty")
variable.set("inherited")
thread = new_thread(lambda: print(variable.get()))
thread.start()
thread.join()
with ThreadPool(1) as pool:
    print(pool.submit(variable.get).result())
"""


class ThreadContextTests(SynchronousTestCase):
    def test_thread_and_pool_inherit_no_context_variable(self) -> None:
        command = [sys.executable, "-X", "thread_inherit_context=1", "-c", PROGRAM]
        self.assertEqual(subprocess.check_output(command, cwd=ROOT, text=True).split(), ["empty", "empty"])

    def test_no_other_module_creates_a_thread(self) -> None:
        creation = re.compile(r"\b(Thread|threading\.Timer|ThreadPoolExecutor)\(|\(ThreadPoolExecutor\)")
        sources = (ROOT / "twisted_p2p").rglob("*.py")
        creators = {path.name for path in sources if creation.search(path.read_text(encoding="utf-8"))}
        self.assertEqual(creators, {"threads.py", "thread_pool.py", "upnp_worker.py"})

    def test_upnp_worker_runs_without_the_package(self) -> None:
        """It is a script of its own, which is started without site-packages."""
        program = "import runpy, sys; runpy.run_path(sys.argv[1])"
        worker = ROOT / "twisted_p2p/net/nat/upnp_worker.py"
        self.assertEqual(subprocess.call([sys.executable, "-I", "-S", "-c", program, worker]), 0)
