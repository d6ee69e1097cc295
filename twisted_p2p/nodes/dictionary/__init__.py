"""Shared dictionaries: last-writer-wins CRDTs, replicated by broadcast and repaired by anti-entropy."""
