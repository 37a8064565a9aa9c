"""Agents count words while managers, executors and stores fail."""
