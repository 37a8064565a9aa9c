"""Executors share the limits of a web server through kills and a freeze."""
