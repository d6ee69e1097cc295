"""Trunks, which carry the links of groups, and the names by which groups and their members are known."""
