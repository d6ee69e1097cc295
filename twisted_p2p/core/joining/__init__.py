"""How a peer becomes a member: its first join, the search for earlier history, and its return after a restart."""
