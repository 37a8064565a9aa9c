"""The shapes of the language of tests/contract/README.md."""

from typing import Any

Action = list[Any]
Script = list[Action]
Step = dict[str, Any]
Scenario = dict[str, Any]
# One of `gives`, `fails`, `hangs` and `breaks`, with its value.
Outcome = dict[str, Any]

DELETIONS: list[Action] = [["delete"], ["erase"]]
