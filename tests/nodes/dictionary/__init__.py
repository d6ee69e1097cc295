"""Tests of shared dictionaries, mostly in simulated networks."""
