"""Fuzzes the files that a peer reads from its own disk."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import msgspec

from tests.core.puppet import OWN
from tests.fuzz.choices import Choices
from tests.fuzz.values import HOSTS
from twisted_p2p.core.links.access import KEYS_MAX
from twisted_p2p.errors import AccessError, DataDirError
from twisted_p2p.run.events_resume import complete_lines_size, last_cursor, lines_backwards
from twisted_p2p.store.access_files import AccessFiles
from twisted_p2p.store.bans import BansFile
from twisted_p2p.store.datadir import DataDir

NAMES = ("version", "key", "lock", "version.new", "key.new", "messages.sqlite", "other")
_SHARED_MEMORY = Path("/dev/shm")


@contextlib.contextmanager
def scratch() -> Iterator[Path]:
    """Provide a temporary folder for one input, in memory if possible."""
    where = str(_SHARED_MEMORY) if os.access(_SHARED_MEMORY, os.W_OK) else None
    # Unlike shutil.rmtree, its clean-up also removes read-only files on Windows.
    with tempfile.TemporaryDirectory(prefix="p2p-fuzz-", dir=where) as folder:
        yield Path(folder)


def fuzz_data_dir(data: bytes) -> None:
    """Check that a data directory opens, or raises a one-line DataDirError."""
    choices = Choices(data)
    with scratch() as folder:
        while choices.left:
            name, size, times = choices.pick(NAMES), choices.byte(), choices.pick((1, 1, 1, 1, 40, 400))
            file = folder / name
            if file.exists():
                file.chmod(0o600)  # It may be read-only, and then Windows cannot even remove it.
            file.write_bytes(choices.take(size) * times)
            file.chmod(choices.pick((0o600, 0o600, 0o600, 0o644, 0o400)))
        try:
            opened = DataDir.open(folder)
        except DataDirError as error:
            assert str(folder) in str(error) and str(error).isprintable(), str(error)
            return
        assert len(opened.signer.peer) == 64
        opened.close()
        again = DataDir.open(folder)
        assert again.signer.peer == opened.signer.peer
        again.close()


def fuzz_bans_file(data: bytes) -> None:
    """Check that the bans file survives a round trip, or raises a one-line DataDirError."""
    with scratch() as folder:
        file = BansFile(folder / "bans")
        file.path.write_bytes(data)
        try:
            bans = file.read()
            file.write(bans)
        except DataDirError as error:
            assert str(error).isprintable(), str(error)
            return
        again = file.read()
        assert [(ban.subject, ban.reason) for ban in again] == [(ban.subject, ban.reason) for ban in bans]
        for ban in again:
            assert file.lift(ban.subject) or ban.subject in {other.subject for other in again}
        assert file.read() == []


def fuzz_access_files(data: bytes) -> None:
    """Check that a key file or peer list is read, or raises a one-line AccessError that reveals no key."""
    choices = Choices(data)
    is_key, times, content = choices.chance(2), choices.pick((1, 1, 1, 400)), choices.rest()
    with scratch() as folder:
        file = folder / "file"
        file.write_bytes(content * times)
        file.chmod(0o600)
        try:
            access = (AccessFiles(network_key=file) if is_key else AccessFiles(allow=file, deny=file)).read("p2p")
        except AccessError as error:
            message = str(error)
            assert str(file) in message and message.isprintable(), message
            assert not is_key or not any(
                line.decode("latin-1") in message for line in content.split() if len(line) > 15
            )
            return
    assert is_key == bool(access.keys) and len(access.keys) <= KEYS_MAX
    for peer in ("", OWN):
        for host in HOSTS:
            assert not (access.may_connect(peer, host) and access.deny.matches(peer, host))
            access.list_refusal(peer, host)


def fuzz_events_file(data: bytes) -> None:
    """Check the backward reader of the events file against a model that reads the whole file."""
    choices = Choices(data)
    block_size = choices.byte() + 1
    line_max = block_size + choices.byte()
    content = choices.rest()
    with _open_with(content) as fd:
        end = complete_lines_size(fd, block_size)
        assert end == content.rfind(b"\n") + 1
        lines = [line for line in reversed(content[:end].split(b"\n")) if len(line) <= line_max]
        assert [*lines_backwards(fd, end, block_size, line_max)] == lines
        assert last_cursor(fd, end) == _last_cursor(content[:end])


@contextlib.contextmanager
def _open_with(content: bytes) -> Iterator[int]:
    with tempfile.TemporaryFile(buffering=0) as file:
        file.write(content)
        yield file.fileno()


def _last_cursor(content: bytes) -> int | None:
    for line in reversed(content.split(b"\n")):
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            cursor = msgspec.json.decode(line, type=dict[str, object]).get("cursor") if b'"cursor":' in line else None
            if type(cursor) is int and cursor > 0:
                return cursor
    return None
