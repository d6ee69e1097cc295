"""The overlay network: neighbour selection (HyParView), failure detection (SWIM) and NAT traversal."""
