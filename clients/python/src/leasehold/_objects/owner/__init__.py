"""What the owner of a key does: turns, commits, alarms and the cache."""
