"""How a node finds its first peers, and how calls wait until it has joined and caught up."""
