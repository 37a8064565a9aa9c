"""Removes parts of a scenario for as long as its difference stays."""

from collections.abc import Callable, Iterator
from typing import Any

from drift.language import Scenario, Step

# Without one of these, a step may no longer be valid.
NEEDED_FIELDS = ("do", "method", "of", "as", "name", "after", "take", "sorted")


def shrink(scenario: Scenario, still_differs: Callable[[Scenario], bool]) -> Scenario:
    """Returns a scenario that differs, and from which no single part can be removed."""
    while True:
        before = scenario
        for ways in (without_steps, without_details):
            # After a removal, the same place has the next part.
            place = 0
            candidates = list(ways(scenario))
            while place < len(candidates):
                if still_differs(candidates[place]):
                    scenario = candidates[place]
                    candidates = list(ways(scenario))
                else:
                    place += 1
        if scenario is before:
            return scenario


def without_steps(scenario: Scenario) -> Iterator[Scenario]:
    """The longest runs come first. Some steps can go only together, as the two of a move do."""
    steps = scenario["steps"]
    for length in (8, 2, 1):
        for start in range(0, len(steps) - length + 1, 1 if length <= 2 else length):
            yield scenario | {"steps": without_orphans(steps[:start] + steps[start + length :])}


def without_orphans(steps: list[Step]) -> list[Step]:
    """Drops the steps that name a client or a background step which is gone."""
    known = {step[field] for step in steps for field in ("connect", "as") if field in step}
    return [
        it for it in steps if all(it[field] in known for field in ("say", "heard", "leave", "await") if field in it)
    ]


def without_details(scenario: Scenario) -> Iterator[Scenario]:
    if "on_alarm" in scenario:
        yield without(scenario, "on_alarm")
        yield from (scenario | {"on_alarm": it} for it in without_actions(scenario["on_alarm"]))

    live = scenario.get("live", {})
    for option, value in live.items():
        yield scenario | {"live": without(live, option)}
        yield from (scenario | {"live": live | {option: it}} for it in without_actions(value))

    steps = scenario["steps"]
    for at, step in enumerate(steps):
        simpler = [without(step, field) for field in list(step)[1:] if field not in NEEDED_FIELDS]
        simpler += [step | {"do": it} for it in without_actions(step.get("do"))]
        yield from (scenario | {"steps": [*steps[:at], it, *steps[at + 1 :]]} for it in simpler)


def without_actions(script: Any) -> Iterator[Any]:
    """`script` with one action less, also within the scripts that its actions have. Nothing if it is no script."""
    if not isinstance(script, list) or not all(isinstance(it, list) for it in script):
        return

    for at, action in enumerate(script):
        yield script[:at] + script[at + 1 :]
        for place, argument in enumerate(action):
            for shorter in without_actions(argument):
                yield [*script[:at], [*action[:place], shorter, *action[place + 1 :]], *script[at + 1 :]]


def without(fields: dict[str, Any], name: str) -> dict[str, Any]:
    return {it: value for it, value in fields.items() if it != name}
