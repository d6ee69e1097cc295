"""Reproduces the experiments of the papers on the real core, and compares the results."""
