"""Adds --share and --share-seed, with which the gate runs a different part of the slow tests for each commit."""

import hashlib

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--share", type=int, metavar="COUNT", help="run only so many of the selected tests")
    parser.addoption("--share-seed", default="", metavar="TEXT", help="the same text chooses the same tests")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if (count := config.getoption("share")) is None:
        return
    seed = config.getoption("share_seed")
    left_out = sorted(items, key=lambda it: hashlib.sha256(f"{seed} {it.nodeid}".encode()).digest())[count:]
    config.hook.pytest_deselected(items=left_out)
    items[:] = [it for it in items if it not in left_out]
