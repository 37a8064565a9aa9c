"""Three units behind HAProxy are replaced, killed, flooded and copied."""
