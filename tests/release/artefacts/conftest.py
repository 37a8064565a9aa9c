"""Gives each test an environment without the build's settings."""

import os

import pytest


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch):
    for name in list(os.environ):
        if name.startswith(("LEASEHOLD_", "PYTHON", "BIN")) or name in ("DIST", "NPM_NAMES_OWNED"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("npm_config_audit", "false")  # An audit would send our packages' names to the registry.
