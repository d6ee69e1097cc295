"""Recognises database connection strings on the command line, so that usage errors do not echo their passwords."""

import re

_CONNECTION_STRING = re.compile(r"password\s*=|postgres(ql)?:/", re.IGNORECASE)


def is_connection_string(argument: str) -> bool:
    """Return whether `argument` contains a PostgreSQL URL, or a password in keyword form."""
    return _CONNECTION_STRING.search(argument) is not None
