"""Shrinks a scenario that differs, and describes it so that it can be kept in tests/contract."""

import json

from drift.comparison import Difference, as_text, first_difference
from drift.language import Outcome, Scenario, Step
from drift.runners import REFERENCE, Runners
from drift.shrinker import shrink, without

# How often the reference plays a scenario to show that its outcomes are fixed.
REPETITIONS = 8


def is_repeatable(runners: Runners, scenario: Scenario, repetitions: int) -> bool:
    return len({as_text(runners.play_reference(scenario)) for _ in range(repetitions)}) == 1


def explain(runners: Runners, seed: int, scenario: Scenario, difference: Difference) -> str:
    def still_differs(candidate: Scenario) -> bool:
        found = first_difference(candidate, runners.play(candidate))
        return found is not None and found.is_like(difference)

    begun = scenario | {"steps": scenario["steps"][: difference.at + 1]}
    shrunk = shrink(begun, still_differs)
    reports = runners.play(shrunk)
    shown = first_difference(shrunk, reports) or difference

    lines = [f"Seed {seed} differs in {' and '.join(shown.languages)}, at step {shown.at + 1} ({shown.verb}):"]
    lines += [f"  {language:6} {json.dumps(outcome)}" for language, outcome in shown.outcomes.items()]
    if not is_repeatable(runners, shrunk, REPETITIONS):
        lines.append("Rust disagrees with itself here. So the rules leave this open, and the generator must avoid it.")
    lines.append(as_contract(f"seed {seed}", shrunk, reports[REFERENCE]))
    lines.append(f"To play it again: make trial NAME=drift SEED={seed} N=1")
    return "\n".join(lines)


def as_contract(name: str, scenario: Scenario, outcomes: list[Outcome]) -> str:
    """The scenario as a file of tests/contract has it, with `outcomes` as its expectations."""
    steps = [expecting(step, outcomes[at]) if at < len(outcomes) else step for at, step in enumerate(scenario["steps"])]
    # A background step that nothing awaits would fail the scenario.
    awaited = {step.get("await") for step in steps}
    steps += [{"await": step["as"]} for step in steps if "as" in step and step["as"] not in awaited]

    options = json.dumps(without(scenario, "steps")).removesuffix("}")
    lines = ",\n".join(f"    {json.dumps(step)}" for step in steps)
    return f'  "{name}": {options}, "steps": [\n{lines}\n  ]}}'


def expecting(step: Step, outcome: Outcome) -> Step:
    return step | {field: outcome[field] for field in ("gives", "fails") if outcome.get(field) is not None}
