"""Finding the holders of files when there are more holders than direct links."""

from typing import Any

from tests.nodes.files.peers import honest_reply, intercept
from tests.nodes.files.test_holder_lookup import SeekingCase
from twisted_p2p import Node
from twisted_p2p.nodes.files import holder_lookup


def omit_index(node: Node) -> list[Any]:
    """Make a node ignore requests for an index, as release 1.1.0 does. Return its request log."""
    return intercept(node, lambda request: honest_reply(node, request | {"index": None}))


class SeekingTests(SeekingCase):
    """Requests to all peers are rate limited, so known holders are asked directly."""

    def test_more_holders_than_direct_limit_degrade_gradually(self) -> None:
        """With one holder too many and no index, few look-ups need a poll, and each look-up stays bounded."""
        self.patch(holder_lookup, "DIRECT_MAX", 12)
        files = self.create(13, 21 * 13)
        logs = [omit_index(node) for node in self.holders]
        self.fetch_all(files[:13])
        polls = 0
        for file in files[13:]:
            self.fetch_all([file])
            lookups = [each for log in logs for each in log if each["file"] == file["file"]]
            lookups = [each for each in lookups if not {"part", "whole"} & {*each}]
            polls += len(lookups) > 12
            self.assertLessEqual(len(lookups), 12 + 13)
        # Each of the 260 samples misses with a probability of 1/13, so the mean is 20 and the deviation 4.3.
        self.assertLess(polls, 40)
