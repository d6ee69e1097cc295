"""The settings of benchmark peers on emulated lines."""

from typing import TYPE_CHECKING

import attrs

if TYPE_CHECKING:
    from twisted_p2p import Config


def uncompressed() -> Config:
    """Return the default settings without compression, also for a release that has no such setting.

    Padding and the envelopes of small bundles would shrink, and so neither fill a line nor compare with other systems.
    """
    from twisted_p2p import LAN  # The caller first chooses the checkout to import from.

    return attrs.evolve(LAN, compression=0) if hasattr(LAN, "compression") else LAN
