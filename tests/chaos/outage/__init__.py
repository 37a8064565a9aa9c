"""Outages of the database, of shards, and of whole machines."""
