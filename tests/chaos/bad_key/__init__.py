"""One key stops its process, or seems to."""
