"""Logging: the bridge to Python's `logging`, and the limits that keep it from blocking a peer or filling a disk."""
