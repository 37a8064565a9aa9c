"""`up` and `dev` with real applications."""
