"""A replica whose entries stay in the store, so that a copy can be served and repaired without loading it."""

from collections.abc import Callable

from twisted_p2p.errors import DictionaryFull
from twisted_p2p.nodes.dictionary.keeper import DictionaryKeeper
from twisted_p2p.nodes.dictionary.lww_map import Entry, LwwMap, part_of, root_of
from twisted_p2p.nodes.dictionary.page_codec import Rows, canonical
from twisted_p2p.nodes.dictionary.replica import Replica
from twisted_p2p.nodes.dictionary.stored_hashes import StoredHashes
from twisted_p2p.store.dictionary_db import DictionaryDatabase
lazy from twisted_p2p.nodes.interfaces import LocalNode


class StoredEntries(LwwMap):
    """Reads what an exchange of entries needs from the store. These methods raise DataDirError."""

    def __init__(self, name: str, database: DictionaryDatabase, hashes: StoredHashes) -> None:
        super().__init__()
        self._name, self._database, self._hashes = name, database, hashes

    def get(self, key: str) -> Entry | None:
        row = self._database.read_entry(self._name, part_of(key), key)
        return None if row is None else Entry(*row[2:])

    def copy_part(self, number: int) -> dict[str, Entry]:
        return {row[1]: Entry(*row[2:]) for row in self._database.read_part(self._name, number, number)}

    def __len__(self) -> int:
        return self._hashes.sums(self._name, self._database).count

    def part_hashes(self) -> bytes:
        return self._hashes.sums(self._name, self._database).pack()

    def root(self) -> str:
        return self._hashes.root(self._name) or root_of(self.part_hashes())


class StoredReplica(Replica):
    """The copy of a closed or never-opened dictionary. It ends when that is loaded or deleted.

    Args:
        on_changed: called with the name after entries were merged.
    """

    def __init__(self, node: LocalNode, name: str, keeper: DictionaryKeeper, on_changed: Callable[[str], None]) -> None:
        super().__init__(node, name, canonical, node.shell.clock.seconds, None)
        self.entries = StoredEntries(name, node.shell.dictionaries, keeper.hashes)
        self._keeper, self._on_changed = keeper, on_changed

    def merge(self, rows: Rows) -> int:
        try:
            size = self._keeper.repair(self.name, rows)
        except DictionaryFull:
            self.is_full = True
            return 0
        if size:
            self._on_changed(self.name)
        return size

    def is_ended(self) -> bool:
        return self.name in self._keeper.loaded or not self._keeper.has_entries(self.name)
