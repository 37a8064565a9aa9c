"""Annotations of newer Pythons, which `make trial NAME=python-newest` runs. They are text, since 3.11 cannot parse them."""

import sys
from types import ModuleType

import pytest
from leasehold import NotRun
from rooms import opened, raises

HEAD = """
from dataclasses import dataclass, field
from leasehold import Kind, Turn
from pydantic import PositiveInt
"""
ALIASES = """
type Id = int
type Amount = PositiveInt
type Table[V, K] = dict[K, V]
type Tree = int | list[Tree]
@dataclass
class Cart:
    items: Table[set[str], Id] = field(default_factory=dict)
kind = Kind("cart", initial=Cart)
@kind.method
def add(turn, tree: Tree, amounts: list[Amount]) -> Tree:
    turn.state.items[amounts[0]] = {"a"}
    return tree
"""
LATER_CLASS = """
kind = Kind("cart", initial=int)
@kind.method
def echo(turn: OnlyForMypy, carts: list[Cart]) -> Cart | None:
    return carts[0]
@dataclass
class Cart:
    inner: Cart | None = None
"""


def imported(text, monkeypatch):
    monkeypatch.setitem(sys.modules, "service", module := ModuleType("service"))
    exec(HEAD + text, vars(module))
    return module


@pytest.mark.skipif(sys.version_info < (3, 12), reason="needs the type statement")
async def a_type_alias_may_be_generic_recursive_or_constrained(monkeypatch):
    service = imported(ALIASES, monkeypatch)
    async with opened(service.kind):
        assert await service.add.call("a", [1, [2]], [7]) == [1, [2]]
        assert (await service.kind.read("a")).items == {7: {"a"}}
        for arguments in (([["x"]], [1]), (1, [0])):
            with raises(NotRun, "INVALID_ARGUMENT"):
                await service.add.call("a", *arguments)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="needs deferred annotations")
async def a_method_may_name_a_later_class_without_quotes(monkeypatch):
    service = imported(LATER_CLASS, monkeypatch)
    async with opened(service.kind):
        cart = service.Cart(service.Cart())
        assert await service.echo.call("a", [cart]) == cart
