"""Reliable broadcast: Plumtree pushes bundles along a spanning tree, and anti-entropy finds the missing ones."""
