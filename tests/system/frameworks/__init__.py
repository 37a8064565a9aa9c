"""The samples and tables of docs/build/live-frameworks.md. The frameworks have an environment of their own."""
