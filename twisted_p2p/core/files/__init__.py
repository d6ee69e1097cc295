"""File sharing: manifests of pieces, and the choice of which piece to request from which peer."""
