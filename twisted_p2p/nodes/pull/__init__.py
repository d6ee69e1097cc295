"""Pulls data from other peers, for archives, dictionaries and files.

`Puller.first` ends with `Obtained`, or with `Absent` if every live candidate has denied or sent an invalid reply.
Otherwise the outcome is `Unknown`, with a reason for each peer. These rules apply to every job:

- Silence is never absence. A timeout, "busy", a lost link and a rate limit cause a retry.
- Only verified new bytes are progress. By default, a source must deliver 8 KiB/s to avoid hedging after 2 s, and 512
  B/s to meet its deadline of 10 s.
- Replies are typed, with limits on size, nesting and integers. An invalid reply affects only its source.
- Pages adapt from 16 KiB to what takes two seconds, between 4 and 256 KiB.
- The budget is 16 open requests per peer, four of them reserved for look-ups, and 64 MiB of open replies per node.
- A source that fails is asked last, for up to five minutes, but never excluded.
- `puller.health` lists the jobs that have stalled for a minute or failed three times in a row.
"""
