"""Tests of the folder that `make release` builds."""
