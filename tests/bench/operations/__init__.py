"""Times the operations that the other benchmarks omit. `__main__.py` describes the method."""
