"""`Kept`: what one peer keeps, in its data directory, or without one in memory."""

from __future__ import annotations

from pathlib import Path

import attrs

from twisted_p2p.core.interfaces import IMessageLog
from twisted_p2p.settings import Settings
from twisted_p2p.store.bans import BansFile
from twisted_p2p.store.datadir import DataDir
from twisted_p2p.store.dictionarydb import KeptEntries
from twisted_p2p.store.identity import Ed25519Signer
from twisted_p2p.store.log.streamlog import MemoryLog
from twisted_p2p.store.sharedfilesdb import KeptOffers

MEMORY_COUNT = 100_000
"""Bundles that are kept at most where they are kept in memory: each takes some hundred bytes more than on disk."""


class Kept:
    """What one peer keeps. Without a data directory, only the first two are there, and end with the process.

    Attributes:
        signer: the key of the peer.
        log: its messages, not yet open.
        path: the data directory.
        offers: the files that the peer shares.
        dictionaries: the entries of its dictionaries.
        bans: who is not let in for a while.
    """

    log: IMessageLog

    def __init__(self, settings: Settings) -> None:
        """Open the data directory, if the settings name one. Raises DataDirError."""
        self.path: Path | None = None
        self.offers: KeptOffers | None = None
        self.dictionaries: KeptEntries | None = None
        self.bans: BansFile | None = None
        config = settings.config
        self._folder = None if settings.data_dir is None else DataDir.open(settings.data_dir)
        if self._folder is None:
            self.signer = Ed25519Signer()
            self.log = MemoryLog(attrs.evolve(config, retention_count=min(config.retention_count, MEMORY_COUNT)))
        else:
            self.signer, self.path = self._folder.signer, self._folder.path
            self.log = self._folder.log(config, settings.synchronous)
            self.offers = self._folder.offers(settings.synchronous)
            self.dictionaries = self._folder.dictionaries(settings.synchronous)
            self.bans = BansFile(DataDir.bans_in(self.path))

    def say_pid(self) -> None:
        """Note in the data directory which process has it. Raises DataDirError."""
        if self._folder is not None:
            self._folder.say_pid()

    def close(self) -> None:
        """Close everything, and let other processes use the data directory."""
        self.log.close()
        if self.offers is not None:
            self.offers.close()
        if self.dictionaries is not None:
            self.dictionaries.close()
        if self._folder is not None:
            self._folder.close()

    def forsake(self) -> None:
        """This process was forked from that of the peer, which goes on there, and keeps the data directory."""
        if self._folder is not None:
            self._folder.forsake()
