"""Shared dictionaries: last-writer-wins CRDTs, replicated by broadcast and repaired by anti-entropy.

`DictionaryRegistry` opens the dictionaries, and routes other peers' requests. A copy is in one of three places, and
`DictionaryServer` and `ReplicaExchange` work on each of them:

- An open copy is a `Replica` in memory, in a `LoadedDictionary`. It gets new writes from `LogFollower`, in the turn of
  the log's commit.
- A closed or never-opened copy is a `StoredReplica`, which reads one part at a time from the store. It gets new writes
  from `LogIndexer`, through the keeper.
- A copy that is only in the log is a temporary `Replica` in `PassiveCopies`. It gets new writes from the log at each
  request.

`DictionaryKeeper` owns the stored copies. It merges writes and repairs into the store, applies `kept_dictionary_bytes`,
and retains marks of the writes that it drops. `StoredHashes` computes their roots once, and then updates them with each
write. `RepairState` lists the copies that `DictionaryAntiEntropy` must compare, and those that have had a gap.
"""
