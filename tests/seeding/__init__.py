"""Makes unit tests deterministic: a test's random values depend only on `P2P_TEST_SEED` and the test's id.

Importing `tests` under a test runner applies this to every `SynchronousTestCase` outside `tests.live`.

Not seeded: OpenSSL's handshake randomness, new interpreters that a test starts, thread scheduling, memory addresses
(the order of a set of objects without `__hash__`), and the real clock.
"""
