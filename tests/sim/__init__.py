"""Tests on simulated networks, mostly small. For the full size, run `pytest tests/sim --full`, also with `--long`."""
