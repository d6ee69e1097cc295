"""The message log: a peer's bundles and stream positions, on disk or in memory."""
