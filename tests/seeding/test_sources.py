"""`seeded` makes every source of randomness repeatable, and leaves no trace."""

import os
import random
import secrets
import sys
import tempfile
import threading
import uuid
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from nacl.public import PrivateKey
from nacl.secret import SecretBox
from nacl.signing import SigningKey
from twisted.trial.unittest import SynchronousTestCase

from tests.forked import in_child
from tests.net.memory import Net
from tests.seeding.samples import draw_examples
from tests.seeding.seed import SEED
from tests.seeding.sources import seeded
from tests.systems import posix_only


def reseed_and_draw() -> float:
    """Reseed the global generator from the system, and draw from it."""
    random.seed()
    return random.random()


def join_traffic() -> list[bytes]:
    """Return all bytes that two peers exchange in their first ten seconds, with the times."""
    net = Net()
    genesis, joiner = net.service(5050), net.service(5051)
    genesis.start()
    genesis.join([], genesis=True)
    joiner.start()
    joiner.join([("127.0.0.1", 5050)])
    net.connect()
    traffic = []
    for protocol in net.wires[0].protocols:

        def record(data: bytes, receive: Callable[[bytes], None] = protocol.dataReceived) -> None:
            traffic.append(b"%f %b" % (net.reactor.seconds(), data))
            receive(data)

        protocol.dataReceived = record
    net.run(10)
    return traffic


SOURCES: dict[str, Callable[[], object]] = {
    "os.urandom": lambda: os.urandom(16),
    "random.random": random.random,
    "random.seed()": reseed_and_draw,
    "random.Random()": lambda: random.Random().random(),
    "random.SystemRandom": lambda: random.SystemRandom().random(),
    "secrets": lambda: (secrets.token_hex(), secrets.randbelow(2**64)),
    "uuid4": uuid.uuid4,
    "tempfile": lambda: tempfile.mktemp(),  # noqa: S306  # only the name is used
    "PyNaCl signing key": lambda: bytes(SigningKey.generate()),
    "PyNaCl private key": lambda: bytes(PrivateKey.generate()),
    "PyNaCl nonce": lambda: SecretBox(bytes(32)).encrypt(b""),
    "cryptography Ed25519": lambda: Ed25519PrivateKey.generate().private_bytes_raw(),
    "cryptography X25519": lambda: X25519PrivateKey.generate().private_bytes_raw(),
    "Hypothesis": draw_examples,
    "keys, nonces, epochs and timers of two peers": join_traffic,
}


def draw(seed: str, source: Callable[[], object]) -> object:
    """Return the first value of `source` under `seed`."""
    with seeded(seed):
        return source()


class SeededTests(SynchronousTestCase):
    """The values inside a `seeded` block."""

    def test_same_seed_repeats_every_source(self) -> None:
        """Two blocks with one seed draw the same values."""
        for name, source in SOURCES.items():
            self.assertEqual(draw("a", source), draw("a", source), name)

    def test_other_seed_changes_every_source(self) -> None:
        """No source is merely constant."""
        for name, source in SOURCES.items():
            self.assertNotEqual(draw("a", source), draw("b", source), name)

    def test_running_test_is_seeded_by_its_id(self) -> None:
        """A plain SynchronousTestCase is seeded without opting in."""
        self.assertEqual(os.urandom(16), draw(f"{SEED} {self.id()}", lambda: os.urandom(16)))

    def test_leftovers_of_a_killed_run_do_not_exhaust_the_temporary_names(self) -> None:
        self.patch(tempfile, "TMP_MAX", 20)  # as in recent versions of Python
        with tempfile.TemporaryDirectory() as folder:
            for _ in range(30):
                draw("a", lambda: tempfile.mkdtemp(dir=folder))
            self.assertEqual(len(os.listdir(folder)), 30)

    def test_other_thread_does_not_shift_values(self) -> None:
        """Thread scheduling cannot change the values of the test's thread."""
        drawn = []
        with seeded("a"):
            thread = threading.Thread(target=lambda: drawn.append(os.urandom(16)))
            thread.start()
            thread.join()
            own = os.urandom(16)
        self.assertEqual(own, draw("a", lambda: os.urandom(16)))
        self.assertNotEqual([own], drawn)

    def test_other_module_does_not_shift_values(self) -> None:
        """A library that draws once per process does not affect the test that happens to use it first."""
        with seeded("a"):
            exec("import secrets; secrets.token_bytes()", {"__name__": "library"})  # noqa: S102  # a constant
            own = secrets.token_bytes()
        self.assertEqual(own, draw("a", secrets.token_bytes))

    def test_imported_modules_do_not_change_hypothesis_examples(self) -> None:
        """A property gets the same examples alone as after other tests, which import more modules."""
        before = draw("a", draw_examples)
        with tempfile.TemporaryDirectory() as folder:  # Hypothesis ignores paths that contain "tests"
            path = Path(folder, "literals.py")
            path.write_text(f"VALUES = {[*range(7_000, 7_500), *(f'word{n}' for n in range(500))]}", encoding="utf-8")
            module = sys.modules["literals"] = ModuleType("literals")
            self.addCleanup(sys.modules.pop, "literals")
            module.__file__ = str(path)
            self.assertEqual(draw("a", draw_examples), before)

    @posix_only("Windows has no fork")
    def test_forked_children_get_distinct_repeatable_values(self) -> None:
        """Parent and children never generate the same key."""

        def sample() -> tuple[bytes, float]:
            return os.urandom(16), random.random()

        def family() -> list[object]:
            return [*in_child(sample)[0], *in_child(sample)[0], *sample()]

        values = draw("a", family)
        self.assertEqual(len(set(values)), 6)
        self.assertEqual(draw("a", family), values)

    def test_inner_block_leaves_outer_values_unchanged(self) -> None:
        """The previous sources continue where they were, also after an exception."""
        with seeded("a"):
            with self.assertRaises(ZeroDivisionError), seeded("b"):
                raise ZeroDivisionError(os.urandom(16), random.random())
            after = os.urandom(16), random.random()
        self.assertEqual(after, draw("a", lambda: (os.urandom(16), random.random())))
