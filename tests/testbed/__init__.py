"""The harness of the Python tests. tests/harness is that of the Rust tests."""
