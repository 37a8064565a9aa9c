"""A service that loads slowly is restarted, scaled and crashed."""
