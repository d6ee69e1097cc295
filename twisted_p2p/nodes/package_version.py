"""Looks up the installed version of this package."""

import importlib.metadata


def installed_version() -> str:
    """Return the version of this package, from its distribution metadata."""
    try:
        return importlib.metadata.version("twisted_p2p")
    except importlib.metadata.PackageNotFoundError:
        return "unknown (not installed)"
