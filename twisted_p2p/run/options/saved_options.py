"""The options with which a peer was started, in a form that is independent of the working directory."""

import json
import os
import tempfile
from pathlib import Path

import msgspec

from twisted_p2p.core.proxy_url import hide_credentials
from twisted_p2p.errors import DataDirError
from twisted_p2p.run.options.option_hints import negation_of
from twisted_p2p.store.datadir import data_dir_errors, write_file
from twisted_p2p.system import disk, machine

OPTIONS_FILE = "options"


class SavedOptions(msgspec.Struct):
    """The options that a restart must repeat. They never include an invitation.

    Attributes:
        options: For each option, its values as on the command line. A flag has none.
        switched_off: The flags of the configuration file that the command line has switched off.
        app_folder: The folder in which the module of `--app` is searched first.
    """

    options: dict[str, list[str]] = {}
    switched_off: list[str] = []
    app_folder: str = ""

    @classmethod
    def load(cls, data_dir: Path) -> SavedOptions:
        """Return the options in a data directory, which are empty if it has none. Raises DataDirError."""
        file = data_dir / OPTIONS_FILE
        try:
            with file.open("rb") as opened:
                if _is_foreign(os.fstat(opened.fileno()).st_uid, data_dir):
                    raise ValueError("it belongs to another user, who could use it to run code with --app")
                return msgspec.convert(json.loads(opened.read()), cls)
        except FileNotFoundError, NotADirectoryError:
            return cls()
        except (OSError, ValueError, RecursionError, msgspec.ValidationError) as error:
            raise DataDirError(f"Cannot read {file}: {error}. Delete the file, and give all options again.") from None

    def save(self, data_dir: Path) -> None:
        """Store the options in a data directory. Raises DataDirError."""
        with data_dir_errors(data_dir):
            # Unlike msgspec, the standard library can encode a path that is not valid Unicode.
            write_file(data_dir / OPTIONS_FILE, f"{json.dumps(msgspec.structs.asdict(self))}\n", 0o600)

    def arguments(self) -> str:
        """Return the options as they are typed in a shell, but without the credentials of a proxy."""
        words = [f"--{negation_of(name)}" for name in self.switched_off]
        for name, values in self.options.items():
            words += [] if values else [f"--{name}"]
            for value in map(hide_credentials, values) if name == "proxy" else values:
                words += [f"--{name}={value}"] if value.startswith("-") else [f"--{name}", value]
        return " ".join(map(machine.quoted, words))

    def command(self, data_dir: str) -> str:
        """Return the shell command that starts the peer of `data_dir` with these options, from any folder."""
        command = f"p2p run --data-dir {machine.quoted(data_dir)} {self.arguments()}".rstrip()
        return f"cd {machine.quoted(self.app_folder)} && {command}" if self.app_folder else command


def _is_foreign(owner: int, folder: Path) -> bool:
    """Return whether the owner of a file in `folder` is neither this user nor root. Raises OSError."""
    if owner in (0, disk.user_id()):
        return False
    # Some network file systems show one fixed owner for all files.
    with tempfile.TemporaryFile(dir=folder) as probe:
        return os.fstat(probe.fileno()).st_uid != owner
