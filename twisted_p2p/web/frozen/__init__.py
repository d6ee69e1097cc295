"""PyInstaller support: declares the data files that a frozen program needs for the web page."""


def hook_folders() -> list[str]:
    """Return the hook directories. PyInstaller calls this through the entry point `pyinstaller40`."""
    return [*__path__]
