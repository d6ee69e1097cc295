"""The sans-I/O protocol core. It makes all protocol decisions, using injected time and randomness."""
