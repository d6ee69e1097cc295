"""The library inside other programs, on a new Python. The CI stage `hosts` runs these tests."""
