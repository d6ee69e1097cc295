"""The graceful departure of a peer: it passes on what only it still holds, and then announces that it leaves."""
