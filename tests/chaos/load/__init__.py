"""A healthy service is busy, slow or large."""
