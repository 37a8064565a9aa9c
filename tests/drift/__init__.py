"""Finds where Rust, Python and TypeScript behave differently. tests/contract/drift.md says how."""
