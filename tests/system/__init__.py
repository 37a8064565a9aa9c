"""Tests of the binaries and the packages together, against real databases."""
