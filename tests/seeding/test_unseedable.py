"""The product and the unit tests use no source of randomness that `seeded` cannot replace."""

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).resolve().parents[2]
EXEMPT = ("tests/live/", "tests/bench/", "tests/seeding/")
UNSEEDABLE = re.compile(
    r"""
    \bfrom\ os\ import\ .*\burandom\b | \burandom\s*[,)\n]      # a reference that the patch does not reach
    | \bgetrandom\( | /dev/u?random | \buuid[167]\b             # the kernel and the clock
    | \brandombytes\( | \bSealedBox\b | _keypair\( | _keygen\(  # libsodium
    | \bRAND_bytes\b | \bgenerate_(private_)?key\(              # OpenSSL
    | \b(Ed448PrivateKey|X448PrivateKey|KeyPair)\.generate\b
    | \b(np|numpy)\.random\b
    | \brandomblob\( | \bORDER\ BY\ (random|RANDOM)\(           # SQL
    """,
    re.VERBOSE,
)
KEYWORDS = ("random", "RAND", "uuid", "SealedBox", "_key", "generate")
"""Every match of `UNSEEDABLE` contains one of these. Searching for them first is much faster than the pattern."""


def find_unseedable(source: str) -> list[str]:
    """Return the uses of unseedable sources in a text."""
    present = [word for word in KEYWORDS if word in source]
    lines = dict.fromkeys(line for word in present for line in source.splitlines(keepends=True) if word in line)
    return [match[0].strip() for match in UNSEEDABLE.finditer("".join(lines))]


class UnseedableSourceTests(SynchronousTestCase):
    """A search of the source text for known generators outside Python's control."""

    def test_project_uses_no_unseedable_source(self) -> None:
        """If this fails, draw from `os.urandom`, `secrets` or `random`, or add the source to `seeded`."""
        found = [
            f"{name}: {use}"
            for path in sorted([*ROOT.glob("twisted_p2p/**/*.py"), *ROOT.glob("tests/**/*.py")])
            if not (name := path.relative_to(ROOT).as_posix()).startswith(EXEMPT)
            for use in find_unseedable(path.read_text(encoding="utf-8"))
        ]
        self.assertEqual(found, [])

    def test_search_recognises_unseedable_sources(self) -> None:
        """Each kind of source is found."""
        for line in (
            "from os import path, urandom",
            "def make(source=os.urandom):",
            "os.getrandom(8)",
            "uuid.uuid1()",
            "bindings.crypto_sign_keypair()",
            "SealedBox(key).encrypt(data)",
            "ec.generate_private_key(curve)",
            "crypto_secretbox_keygen()",
            "lib.RAND_bytes(buffer, 8)",
            "X448PrivateKey.generate()",
            "np.random.default_rng()",
            "SELECT peer FROM peers ORDER BY random()",
        ):
            self.assertNotEqual(find_unseedable(line), [], line)
