"""`make demo-supervision`."""
