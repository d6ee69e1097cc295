"""Streamed replies: a request whose handler returns an iterator, which the caller pulls page by page."""
