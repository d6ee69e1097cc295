"""Measures broadcasts and file transfers under conditions that are drawn from a seed."""
