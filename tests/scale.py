"""Test sizes. Small networks are the default, and `pytest --full` selects the large ones."""

is_full = False
"""Whether --full was given. It is set before any test is collected."""


def sized[Size](small: Size, full: Size) -> Size:
    """Choose a number of peers, seeds, rounds or seconds, or a configuration, according to --full."""
    return full if is_full else small
