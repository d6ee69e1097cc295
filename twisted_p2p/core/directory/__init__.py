"""The membership directory: signed records and failure claims, and the selection of peers from them."""
