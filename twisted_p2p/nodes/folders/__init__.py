"""Folder sharing between peers: publishing versions of a directory tree, and fetching them."""
