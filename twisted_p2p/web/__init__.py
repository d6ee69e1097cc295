"""A peer's HTTP interface: the API, the web page and the Prometheus metrics."""
