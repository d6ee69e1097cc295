"""Reliable broadcast: Plumtree pushes bundles along a spanning tree, and anti-entropy finds the missing ones.

"We" are the local peer, and a name in capitals, such as FLOOR, is a frame of docs/internals/protocol/core.md or
extensions.md.

Basics, which the glossary and docs/internals/names.md define for the whole project:

- A *bundle* is the messages that a peer, their *origin*, broadcasts under one signature. An origin's bundles form a
  *stream*, in which they have consecutive numbers, the *seqs*. An origin starts a new stream if its log may be
  incomplete, and its streams are told apart by their start time, the *epoch*.
- Our *position* in a stream is the seq that we expect next. A *gap* is a run of bundles that we skip as lost.
- The *baseline* is the set of positions at which a new peer begins. It fetches them from a neighbour, in *pages*.
  Earlier bundles are *history*, which it gets only on request.
- An *eager* link carries new bundles at once, and a *lazy* link only announces them. A *graft* requests bundles and
  makes a link eager; a *prune* makes it lazy. An announcement is a *promise* to send the bundles on request.
- A *wave* is a query that spreads from neighbour to neighbour. The replies are combined on their way back, in *echoes*.
- A *turn* is one step of the event loop, whose writes to the log are committed together.

Positions:

- A neighbour is *ahead*, *in sync* or *behind* in a stream if its position is above, equal to or below ours.
- To *announce* a stream is to send our position in it, without the bundles.
- A *digest* has one hash for each *bucket*, a group of peer ids. Its *root* is a hash of the whole. Two peers compare
  digests to find the positions that differ.
- A stream is *idle* once its origin has left the directory. It is later *retired*, which removes it from the digest,
  and finally *forgotten*, which leaves only its last position, the *tombstone* (`broadcast.idle_streams`).
- A neighbour link is *live*, and carries bundles, after its first such comparison: the *initial sync*. A live
  bundle or message is one that is new, unlike those from a log.

Missing bundles (`broadcast.catchup`):

- A stream is *wanted* while we know of bundles in it that we have yet to accept. Its *next bundle* is the one at our
  position.
- A *holder* is a peer whose log has the bundle in question.
- A wanted stream's *source* is the neighbour that we asked last, and expect to deliver. An argument named `source` is
  instead the link or peer from which a frame came, and a *baseline source* is a neighbour that sends us a baseline.
- A *hole* is a run of seqs that a peer's log lacks below that peer's position, because the peer joined later, skipped
  them or has dropped them. A hole that no peer can fill becomes a gap.
- A log's *floor* is the first seq that it holds, counting from a requested one. A peer that cannot serve a request
  responds with a FLOOR, which has its floor and its position. The two are equal if it has no later bundle.
- A *round* asks the neighbours for the next bundle, one at a time, until one delivers it or all have been asked. A
  *comparison round* is one exchange of digests and positions (`broadcast.anti_entropy`).
- A *search* follows a failed round: we repeat the round, and look for a holder beyond our neighbours.
- The *graft timeout* is the wait for an announced bundle before we request it. It starts at the setting
  `graft_timeout`, and adapts. The *gap timeout*, the setting `gap_patience`, is the usual length of a search.
- A stream is *held*, or held back, while it waits for earlier streams of its origin, its *predecessors*
  (`broadcast.order`). A bundle *names* its predecessors, and the bundles of other origins that must be delivered
  before it (`broadcast.dependencies`).

Sending (`broadcast.sender`):

- A *flow* is the send state of one neighbour link. Its *cursor* in a stream is the next seq to send, and is unrelated
  to the application's cursor. A stream is *owed* while its bundles are due to be sent from the log.
- A *routed* bundle is a small one that takes its stream's own tree (`broadcast.routes`). A *pulled* bundle is a large
  one that neighbours normally get only on request (`broadcast.pull`). Other bundles take the eager links, the *shared
  tree*.
- An *offer* announces bundles that will not be pushed, so that the neighbour requests them at once. Three other kinds
  exist. A *route offer* is one pushed bundle that invites a neighbour to follow a route. A *history offer* is the seq
  from which a peer can supply a new peer with a stream. A *response offer* replaces a long response to a poll.
- A holder may *decline* an *optional* request, and offers the stream again later. A *standing* request also covers the
  pulled bundles that follow shortly after it.
- A *range* is one upload of a stream to one neighbour, for a limited time (`Upload`). A *seq range*, as in
  `broadcast.backlog`, is only a run of consecutive seqs.
- A stream's *backlog* on a link is the stored bundles that the neighbour lacks. The class `Backlog` instead tracks our
  own unconfirmed bundles. `broadcast.uplink`, `broadcast.poll_pacing` and `broadcast.validation` each define their own.
- The *send window* pauses the application's broadcasts while too many of our bundles have been sent to no neighbour.
- The *reference bundle* is the one bundle at a time whose first arrival decides which links stay eager
  (`broadcast.tree`).
- A link is *queued* if its data waits for more than half of the setting `graft_timeout` (`broadcast.queues`).
- A *line* is one encoded frame. A slow, fast or full line is a peer's *access line*, its connection to the Internet.

Joining and polls:

- A peer's *start* is its first start. A *witness* is a neighbour that reports where a new peer's start lies in each
  stream, and a stream is *in doubt* while those reports leave that open (`broadcast.start_points`).
- A *founder* is here any peer that may create the network, and is therefore ready while it is alone.
- The *contract* is the guarantee that a ready peer misses no broadcast without a gap.
- A directory is a *sample* if `--max-known` limits it to some of the members.
- A *poll* is a request to all peers (`ask_all`). A *repeat* sends the same poll in a new wave.
"""
