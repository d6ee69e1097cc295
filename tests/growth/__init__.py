"""Checks that the costs of a peer do not grow with its application, or with its past."""
