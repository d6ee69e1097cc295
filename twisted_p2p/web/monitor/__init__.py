"""Monitors a peer and its network: measurements, topology and warnings."""
