"""Tests that the text of a raw chunk does not depend on where a read ends."""

import base64

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.net.files.raw_chunks import MIN_TEXT, RAW_MARK, ChunkReader, pack


class ReadBoundaryTests(SynchronousTestCase):
    def test_chunk_data_that_resembles_a_mark_is_restored_wherever_a_read_ends(self) -> None:
        for ending in RAW_MARK[:1], RAW_MARK:
            text = b'"%b"\n' % base64.b64encode(ending.rjust(3 * MIN_TEXT, b"\0"))
            data = pack(text)
            self.assertTrue(data.endswith(ending + b'"\n'))
            for cut in [*range(12), *range(-8, 0)]:
                reader = ChunkReader()
                self.assertTrue(reader.feed(data[:cut]) + reader.feed(data[cut:]) == text, cut)
