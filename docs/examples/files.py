"""Folder sharing: one peer publishes a folder, and the others keep a copy of it up to date.

    python docs/examples/files.py FOLDER --lan         find the other peers on the local network
    python docs/examples/files.py FOLDER [HOST:PORT]   join that peer, or the peers on this machine

If FOLDER has files of its own, the program publishes it, and each later change. Its key is kept in FOLDER.peer.
If FOLDER is empty or missing, it becomes a copy. Changes flow in one direction: an edit in a copy is not sent back, and
is kept as a conflict copy at the next update. Press Ctrl-C to leave the network.
"""

import asyncio
import contextlib
import sys
from pathlib import Path

from twisted_p2p import AsyncNetwork, FileError, FolderIncomplete, NoAnswer


async def publish(peer, root):
    folder = await peer.share(root, name="files", watch=True)
    print(f"Publishing {folder['files']} files.", flush=True)
    await asyncio.Event().wait()


def report_conflicts(result):
    for path, copy in result.conflicts.items():
        print(f"Kept your edit of {path} as {copy}.")


async def follow(peer, root):
    version = 0
    while True:
        try:
            result = await peer.fetch("files/", root, delete=True, newer_than=version)
        except (FileError, NoAnswer) as error:
            if isinstance(error, FolderIncomplete):
                report_conflicts(error.result)
            print(error, flush=True)
            await asyncio.sleep(5)
            continue
        version = result.version
        report_conflicts(result)
        print(f"Updated: {result}", flush=True)


async def main(folder, address=None):
    is_lan, root = address == "--lan", Path(folder).resolve()
    is_copy = (root / ".p2p-sync").exists() or not any(root.glob("*"))
    # Copies accept new versions only from the same publisher, so the publisher's key must survive a restart.
    data_dir = None if is_copy else f"{root}.peer"
    # On a LAN, a name of its own keeps this network apart from others. Otherwise it can join any `p2p run` peer.
    async with AsyncNetwork(network="files" if is_lan else "p2p", lan=is_lan, data_dir=data_dir) as peer:
        await peer.join_network(None if is_lan else address)
        print("Other peers find this one." if is_lan else f"Other peers can join at 127.0.0.1:{peer.port}.", flush=True)
        await (follow if is_copy else publish)(peer, root)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(*sys.argv[1:]))
