"""Unicast: direct messages and requests (RPC) to a single peer."""
