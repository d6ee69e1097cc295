"""Groups: networks inside the main network, whose traffic only their members carry.

A `GroupNode` has its own core, log and callback thread, and shares its peer's key and reactor. Its shell is a
`GroupService`, or a member of a `GroupWorld` in the simulator. It dials through a `GroupPort`, which opens channels on
the trunks of the peer's `TrunkPool`. Once a second, the `GroupRegistry` passes each group's advertisers to its
`GroupJoiner`, which joins, creates or merges the group.
"""
