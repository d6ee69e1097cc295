"""The wire format: every frame, its encoding and its limits. docs/internals/protocol/core.md explains them.

A frame is one JSON object on one line. Its field `title` says which. Unknown fields are ignored, frames with an
unknown title are counted and ignored, anything else that does not fit ends the link.

All public names of this package's modules can be imported from here.
"""

from twisted_p2p.core.wire.bundles import *
from twisted_p2p.core.wire.codec import *
from twisted_p2p.core.wire.depth import *
from twisted_p2p.core.wire.fields import *
from twisted_p2p.core.wire.frames import *
from twisted_p2p.core.wire.signed import *
