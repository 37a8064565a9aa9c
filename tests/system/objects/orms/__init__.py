"""The ORMs that the manual shows with tables."""
