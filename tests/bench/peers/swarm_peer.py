"""One host of `tests.bench.swarm`: a peer of twisted_p2p or of libtorrent.

    python tests/bench/peers/swarm_peer.py TOOL ADDRESS FOLDER TREE

FOLDER has or gets the content, and TREE is the checkout from which twisted_p2p is imported. Each command is a JSON line
that names a method in `do`, with its arguments (see `workers.py`).
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
import warnings
from pathlib import Path
from typing import Any

PORT = 5050
POLL_INTERVAL = 0.05


class SwarmPeer:
    """The commands that all tools have."""

    def __init__(self, address: str, folder: Path) -> None:
        self.address, self.folder = address, folder
        self._outcome: dict[str, Any] = {}

    def start(self, **arguments: Any) -> None:
        """Start the download in a thread."""

        def download() -> None:
            try:
                self.download(**arguments)
                self._outcome = {"ended": time.monotonic()}
            except Exception as error:  # noqa: BLE001  # reported with the results
                self._outcome = {"error": repr(error)}

        threading.Thread(target=download, daemon=True).start()

    def download(self, content: Any, earlier: list[str]) -> None:
        """Block until this host has the content. `earlier` has the addresses of the hosts before this one."""
        raise NotImplementedError

    def outcome(self) -> dict[str, Any]:
        """Return the monotonic time at which the download ended, or its error, or neither."""
        return self._outcome


class OurPeer(SwarmPeer):
    """A `Network` with the default settings."""

    def open(self, publisher: str, file: str) -> None:
        """Start the peer. `file` is the name of the only file, or "" for a folder."""
        from twisted_p2p import Network

        role: Any = {"genesis": True} if publisher == self.address else {"join": [f"{publisher}:{PORT}"]}
        self._network, self._path = Network(self.address, port=PORT, **role), self.folder / file
        self._network.start()

    def is_ready(self, hosts: int) -> bool:
        """Return whether the peer knows all other hosts."""
        return sum(peer.id != self._network.id for peer in self._network.peers) == hosts - 1

    def share(self) -> Any:
        """Offer the content, and return its descriptor."""
        return self._network.share(self._path)

    def download(self, content: Any, earlier: list[str]) -> None:
        self._network.fetch(content, self._path)


class TorrentPeer(SwarmPeer):
    """A libtorrent session with the default settings, except that it finds and contacts nothing by itself."""

    has_utp = True

    def open(self, publisher: str, file: str) -> None:
        """Start the session, and add the torrent. The publisher creates it first."""
        import libtorrent

        warnings.simplefilter("ignore", DeprecationWarning)  # libtorrent 2.0 lacks the replacements
        path = self.folder.parents[1] / "content.torrent"
        if publisher == self.address:
            files = libtorrent.file_storage()
            libtorrent.add_files(files, str(self.folder))
            torrent = libtorrent.create_torrent(files, 0, libtorrent.create_torrent.v1_only)
            libtorrent.set_piece_hashes(torrent, str(self.folder.parent))
            path.write_bytes(libtorrent.bencode(torrent.generate()))
        settings: dict[str, Any] = {"listen_interfaces": f"{self.address}:{PORT}", "dht_bootstrap_nodes": ""}
        settings |= {f"enable_{service}": False for service in ("dht", "lsd", "upnp", "natpmp")}
        settings |= {f"enable_{direction}_utp": self.has_utp for direction in ("incoming", "outgoing")}
        parameters = libtorrent.add_torrent_params()
        parameters.ti, parameters.save_path = libtorrent.torrent_info(str(path)), str(self.folder.parent)
        parameters.flags &= ~(libtorrent.torrent_flags.auto_managed | libtorrent.torrent_flags.paused)
        self._session = libtorrent.session(settings)
        self._torrent = self._session.add_torrent(parameters)

    def is_ready(self, hosts: int) -> bool:
        """Return whether the files on disk have been checked."""
        return str(self._torrent.status().state) in ("downloading", "seeding")

    def share(self) -> None:
        """Do nothing, because a session seeds what it has."""

    def download(self, content: Any, earlier: list[str]) -> None:
        for address in earlier:
            self._torrent.connect_peer((address, PORT))
        while not self._torrent.status(0).is_seeding:
            time.sleep(POLL_INTERVAL)

    def pieces(self) -> list[bool]:
        """Return for each piece whether this host has it."""
        return [*self._torrent.status().pieces]


class TcpTorrentPeer(TorrentPeer):
    """The same without uTP."""

    has_utp = False


def main(tool: str, address: str, folder: str, tree: str) -> None:
    """Serve commands until stdin closes."""
    sys.path.insert(0, tree)
    peer = {"bt": TorrentPeer, "bt-tcp": TcpTorrentPeer}.get(tool, OurPeer)(address, Path(folder))
    for line in sys.stdin:
        arguments = json.loads(line)
        name = arguments.pop("do")
        print(json.dumps({name: getattr(peer, name)(**arguments)}), flush=True)
    os._exit(0)  # A graceful stop would wait for hosts that are cut off.


if __name__ == "__main__":
    main(*sys.argv[1:])
