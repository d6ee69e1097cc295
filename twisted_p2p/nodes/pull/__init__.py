"""Pulls data from other peers, for archives, dictionaries and files."""
