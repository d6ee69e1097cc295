"""The blocking and asyncio APIs: `Network` and `AsyncNetwork` run a `Node` in a background thread.

`Network` runs its `Node` on a private reactor in a `NodeThread`. A second thread takes events from the `EventBacklog`
and calls the callbacks one at a time, so a slow callback does not delay the node. If that queue is full, messages wait
in the log, or else become gaps. `AsyncNetwork` differs only in how it waits, and in that a `LoopCaller` runs its
callbacks in the program's asyncio loop. Both own a `ThreadedPeer`, which starts and stops the `NodeThread`, and keeps
the settings and callbacks for the next start. Until `join_network`, the `Dispatcher` holds messages that no callback
wants yet.
"""
