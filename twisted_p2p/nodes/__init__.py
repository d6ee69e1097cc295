"""The Twisted API: `Node` and its components."""
