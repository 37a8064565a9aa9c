"""The Python and TypeScript packages, driven against real holders."""
