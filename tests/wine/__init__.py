"""Windows Python under Wine: `setup` installs it, `python` starts it, and `python -m tests.wine` runs the tests."""
