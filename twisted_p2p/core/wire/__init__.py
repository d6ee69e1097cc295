"""The wire format: all frames, their encoding and their limits, as specified in docs/internals/protocol/.

A frame is one JSON object on one line, and its `title` field gives its type. Unknown fields are ignored, and frames
with an unknown title are counted and ignored. Any other invalid line closes the link.

This package re-exports all public names of its modules.
"""

from twisted_p2p.core.wire.batches import *
from twisted_p2p.core.wire.bundles import *
from twisted_p2p.core.wire.codec import *
from twisted_p2p.core.wire.deflated import *
from twisted_p2p.core.wire.fields import *
from twisted_p2p.core.wire.frames import *
from twisted_p2p.core.wire.lanes import *
from twisted_p2p.core.wire.line_limits import *
from twisted_p2p.core.wire.member_list_frames import *
from twisted_p2p.core.wire.nesting_depth import *
from twisted_p2p.core.wire.signed_payloads import *
