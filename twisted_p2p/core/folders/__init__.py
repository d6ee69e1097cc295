"""The wire formats of shared folders: manifests, signed versions and batches."""
