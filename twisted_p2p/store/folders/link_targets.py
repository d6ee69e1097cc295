"""Follows the symbolic links of a folder, without the disk. `links` is the target of each link, by its path."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping

from twisted_p2p.store.folders.patterns import ancestry

MAX_HOPS = 40
"""The number of links after which Linux gives up resolving a path."""


def follow(path: str, links: Mapping[str, str]) -> list[str]:
    """Return the links through which a path leads, and then the path at which it ends."""
    passed, names, rest = list[str](), list[str](), path.split("/")[::-1]
    while rest and len(passed) <= MAX_HOPS:
        name = rest.pop()
        if name == "..":
            del names[-1:]
        elif name not in ("", "."):
            if (here := "/".join([*names, name])) in links:
                passed.append(here)
                rest += reversed(links[here].split("/"))
            else:
                names.append(name)
    return [*passed, "/".join(names)]


def incomplete_paths(failed: Iterable[str], links: Mapping[str, str]) -> set[str]:
    """Return the failed paths, and all directories and links from which one of them can be reached."""
    leading_to = defaultdict[str, list[str]](list)
    for link in links:
        for path in follow(link, links):
            leading_to[path].append(link)
    return _closure(failed, lambda path: [*ancestry(path), *leading_to.get(path, ())])


def reachable_paths(starts: Iterable[str], links: Mapping[str, str]) -> set[str]:
    """Return the paths at or below which lies everything that can be reached from `starts`."""
    at_or_below = defaultdict[str, list[str]](list)
    for link in links:
        for path in ancestry(link):
            at_or_below[path].append(link)
    return _closure(starts, lambda path: [each for link in at_or_below.get(path, ()) for each in follow(link, links)])


def _closure(starts: Iterable[str], neighbours: Callable[[str], Iterable[str]]) -> set[str]:
    found, pending = set[str](), [*starts]
    while pending:
        if (path := pending.pop()) not in found:
            found.add(path)
            pending += neighbours(path)
    return found
