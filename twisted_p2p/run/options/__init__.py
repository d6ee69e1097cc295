"""Parses the options of a standalone peer, from the command line and from the configuration file."""
