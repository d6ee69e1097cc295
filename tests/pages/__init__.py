"""Generates the reference pages of the docs from the source. Run `python -m tests.pages` to write them."""
