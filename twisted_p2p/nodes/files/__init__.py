"""File transfer between peers: the implementation of `share` and `fetch`."""
