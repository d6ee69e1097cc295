"""Persistent storage: the data directory, the identity key, the message log, dictionaries and shared files."""
