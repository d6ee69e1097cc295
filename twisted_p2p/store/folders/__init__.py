"""Shared folders on disk: scanning a source, and applying a manifest to a target."""
