"""A shared folder: its files are offered to everybody, and the files of the others are fetched into it.

    python docs/examples/files.py FOLDER --lan         share with all who do the same in your local network
    python docs/examples/files.py FOLDER [HOST:PORT]   join that peer, or whoever is on this machine

If a friend goes away in the middle of a file, the rest comes once somebody has it again. Hidden files and folders are
not shared. Ctrl-C leaves the network.
"""

import asyncio
import contextlib
import sys
from pathlib import Path

from twisted_p2p import AsyncNetwork, FileError, History, Message


def is_hidden(path):
    return any(part.startswith(".") for part in path.parts)


async def take(peer, file, root):
    try:
        folder = (root / dict(file).get("folder", "")).resolve()
        if is_hidden(folder.relative_to(root)):  # a ValueError if it is not in our folder
            raise ValueError("It is for a hidden folder.")
        folder.mkdir(parents=True, exist_ok=True)
        print("Fetched", await peer.fetch(file, folder, timeout=None), flush=True)
    except FileError as error:  # most probably the file is there already
        print(error, flush=True)
    except (OSError, TypeError, ValueError) as error:  # anybody may broadcast anything
        print("Not fetched:", error, flush=True)


async def main(root, address=None):
    is_lan, root = address == "--lan", Path(root).resolve()
    async with AsyncNetwork(network="files", lan=is_lan, history=History()) as peer:
        await peer.join_network(None if is_lan else address)  # None: whoever is there
        print("Others find you." if is_lan else f"Others may join at 127.0.0.1:{peer.port}.", flush=True)
        for path in root.rglob("*"):
            place = path.relative_to(root)
            if path.is_file() and path.suffix != ".part" and not is_hidden(place):
                file = await peer.share(path)
                await peer.broadcast({**file, "folder": place.parent.as_posix()}, topic="files")
        running = []  # all at the same time: one whose friend is away does not keep back the others
        async for message in peer.messages(after=0, topic="files"):
            if isinstance(message, Message):  # and not a Gap
                running.append(asyncio.create_task(take(peer, message.value, root)))


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(*sys.argv[1:]))
