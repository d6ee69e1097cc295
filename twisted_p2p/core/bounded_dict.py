"""Insertion into a size-limited dict, which uses the dict's insertion order to evict its oldest entry."""


def put_bounded[K, V](entries: dict[K, V], key: K, value: V, limit: int, *, refresh: bool = True) -> tuple[K, V] | None:
    """Store an entry. If there are then more than `limit`, evict the oldest and return its key and value.

    Args:
        refresh: Whether an existing key becomes the newest (LRU), instead of keeping its place (FIFO).
    """
    if refresh:
        entries.pop(key, None)
    entries[key] = value
    if len(entries) <= limit:
        return None
    oldest = next(iter(entries))
    return oldest, entries.pop(oldest)
