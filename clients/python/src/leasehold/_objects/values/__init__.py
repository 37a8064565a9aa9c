"""States, arguments, results and entries, as JSON and as the user's types."""
