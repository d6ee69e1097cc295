"""Service calls (`ask_any`): finds the peers that handle a topic, and balances requests between them."""
