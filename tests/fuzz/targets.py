"""The fuzz targets and their corpora."""

from collections.abc import Callable
from pathlib import Path

import attrs

from tests.fuzz.archive import fuzz_archive
from tests.fuzz.bodies import fuzz_bodies
from tests.fuzz.compressed import fuzz_deflated, fuzz_zstd
from tests.fuzz.core import fuzz_core
from tests.fuzz.decoding import fuzz_decoding
from tests.fuzz.dictionary import fuzz_dictionary
from tests.fuzz.envelopes import fuzz_envelope
from tests.fuzz.files import fuzz_access_files, fuzz_bans_file, fuzz_data_dir, fuzz_events_file
from tests.fuzz.folder import fuzz_folder
from tests.fuzz.framing import fuzz_chunks, fuzz_framing
from tests.fuzz.logfile import fuzz_log_file
from tests.fuzz.meeting import fuzz_invitation, fuzz_nearby
from tests.fuzz.members import fuzz_members
from tests.fuzz.options import fuzz_options
from tests.fuzz.pieces import fuzz_pieces
from tests.fuzz.structured import fuzz_frames, fuzz_messages
from tests.fuzz.trunk import fuzz_trunk
from tests.fuzz.tunnel import fuzz_tunnel

CORPUS = Path(__file__).with_name("corpus")


@attrs.frozen
class Target:
    """A fuzz target.

    Attributes:
        call: Runs one input. Any exception is a finding.
        length: The maximum length of a generated input, in bytes.
    """

    name: str
    call: Callable[[bytes], None]
    length: int

    @property
    def folder(self) -> Path:
        """The corpus directory."""
        return CORPUS / self.name

    def corpus(self) -> list[bytes]:
        """Return the corpus inputs in a stable order."""
        return [file.read_bytes() for file in sorted(self.folder.iterdir())]


TARGETS = {
    target.name: target
    for target in (
        Target("framing", fuzz_framing, 512),
        Target("chunks", fuzz_chunks, 128),
        Target("decoding", fuzz_decoding, 4096),
        Target("frames", fuzz_frames, 512),
        Target("bodies", fuzz_bodies, 2048),
        Target("messages", fuzz_messages, 512),
        Target("core", fuzz_core, 1024),
        Target("members", fuzz_members, 512),
        Target("pieces", fuzz_pieces, 512),
        Target("zstd", fuzz_zstd, 300),
        Target("deflated", fuzz_deflated, 48),
        Target("trunk", fuzz_trunk, 256),
        Target("tunnel", fuzz_tunnel, 256),
        Target("folder", fuzz_folder, 512),
        Target("archive", fuzz_archive, 512),
        Target("dictionary", fuzz_dictionary, 512),
        Target("envelope", fuzz_envelope, 256),
        Target("data-dir", fuzz_data_dir, 512),
        Target("access-files", fuzz_access_files, 512),
        Target("bans-file", fuzz_bans_file, 256),
        Target("events-file", fuzz_events_file, 1024),
        Target("log-file", fuzz_log_file, 64),
        Target("options", fuzz_options, 512),
        Target("invitation", fuzz_invitation, 256),
        Target("nearby", fuzz_nearby, 1024),
    )
}
