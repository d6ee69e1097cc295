"""A few quick pytest-twisted tests on loopback sockets. A plain `pytest` runs them, on every platform."""
