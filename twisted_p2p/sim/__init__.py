"""A deterministic network simulator that runs many `PeerCore`s in virtual time."""
