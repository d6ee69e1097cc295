"""Direct messages: the send buffers, the queues at the recipient, and the detection of deadlocks between them."""
