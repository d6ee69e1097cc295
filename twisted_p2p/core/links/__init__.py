"""Links between peers: dialling, the handshake, admission, keepalives, rate limits and closing."""
