"""Tests on simulated networks, mostly small. Run them at full size with: python -m pytest tests/sim --full"""
