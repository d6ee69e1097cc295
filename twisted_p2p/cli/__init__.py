"""The `p2p` command-line client for a running peer. It avoids importing Twisted, so that it starts quickly."""
