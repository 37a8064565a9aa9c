"""`make demo NAME=supervision`."""
