"""The samples and tables of docs/live/frameworks.md. The frameworks have an environment of their own."""
