"""Markers for single cases of a test. pyproject.toml says what each means."""

import pytest


def slow(*values: object) -> object:
    """A case for `parametrize` that `make test` leaves out."""
    return pytest.param(*values, marks=pytest.mark.slow)
