"""Archives: peers that store all messages in a database indefinitely, and the clients that read them."""
