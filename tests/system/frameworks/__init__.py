"""docs/live/frameworks.md and examples/frameworks. The frameworks have an environment of their own."""
