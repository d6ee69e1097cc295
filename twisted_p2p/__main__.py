"""Runs the `p2p` command as `python -m twisted_p2p`."""

import sys

from twisted_p2p.cli.entrypoint import main

if __name__ == "__main__":
    sys.exit(main())
