"""Posts: stored, end-to-end encrypted messages to one peer. A post is a broadcast in an envelope.

- `envelopes` has the format.
- `Posts` seals them, and opens them for all readers.
- `PostConfirmer` broadcasts the recipient's receipts, so that the two peers need never be online together.
- `PostLedger` finds those receipts in the sender's log, for `who_has` and the status.
"""
