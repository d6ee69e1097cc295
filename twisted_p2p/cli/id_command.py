"""`p2p id`: prints the id of a running or stopped peer, and can create one before the first start."""

from argparse import Namespace

from twisted_p2p.cli.client import ControlClient, RequestRejected
from twisted_p2p.cli.declaring import Subcommands
from twisted_p2p.cli.stdio import Screen
from twisted_p2p.errors import DataDirError
from twisted_p2p.run.exit_codes import EXIT_SUCCESS
lazy from twisted_p2p.store.datadir import DataDir


def print_id(peer: ControlClient, screen: Screen, options: Namespace) -> int:
    """Run `p2p id`. Raises RequestRejected."""
    try:
        found = DataDir.peer_id_in(peer.folder)
        if found is None and options.create:
            created = DataDir.open(peer.folder)
            created.close()
            found = created.signer.peer
    except DataDirError as error:
        raise RequestRejected(str(error)) from None
    if found is None:
        raise RequestRejected(f"There is no key in {peer.folder}. Check the path, or add --create to generate a key.")
    if options.json:
        screen.print_json([{"peer": found}])
    else:
        screen.print([found])
    return EXIT_SUCCESS


# --- arguments


def declare_id(commands: Subcommands) -> None:
    """Declare `p2p id`."""
    own_id_parser = commands.add("id", print_id, "print the peer's id; with --data-dir, the peer need not be running")
    own_id_parser.add_argument(
        "--create", action="store_true", help="create the data directory and its key if necessary"
    )
