"""Measures broadcasts and file transfers under conditions that are drawn from a seed.

Payloads are random, so that compression cannot hide a slowdown. Transfers keep it on, and only a folder's manifest
shrinks. Broadcasts turn it off, because their headers and base64 would shrink. Only the cases that are drawn to
compress send text, which shrinks to about a quarter.
"""
