"""Runs the `p2p` command as `python -m twisted_p2p`."""

import sys

from twisted_p2p.cli.entrypoint import main_of_process

if __name__ == "__main__":
    sys.exit(main_of_process())
