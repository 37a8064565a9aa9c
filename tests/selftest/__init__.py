"""Tests of the harness, and of the rules for tests."""
