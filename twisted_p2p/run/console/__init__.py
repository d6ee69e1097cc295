"""The console of a standalone peer: standard input, line editing, and the display of messages."""
