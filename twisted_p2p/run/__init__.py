"""Runs a peer as a standalone process, for `p2p run`, `p2p archive` and twistd."""
