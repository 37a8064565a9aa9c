"""Finds the first step whose outcome is not the same in all languages."""

import json
from dataclasses import dataclass

from drift.language import Outcome, Scenario
from drift.runners import REFERENCE, Reports


@dataclass(frozen=True)
class Difference:
    # The step's index. It is the number of steps if a testkit has failed as it closed.
    at: int
    # What the step does, such as `call`.
    verb: str
    outcomes: dict[str, Outcome | None]
    # The languages that are at fault. It is only the reference if that cannot play the step.
    languages: tuple[str, ...]

    def is_like(self, other: "Difference") -> bool:
        return (self.verb, self.languages, self._sorts()) == (other.verb, other.languages, other._sorts())

    def _sorts(self) -> list[list[str]]:
        return [list(it or {}) for it in self.outcomes.values()]


def as_text(value: object) -> str:
    """Equal for equal JSON values. Python's own comparison would take `true` for 1."""
    return json.dumps(value, sort_keys=True)


def first_difference(scenario: Scenario, reports: Reports) -> Difference | None:
    verbs = [next(iter(step)) for step in scenario["steps"]]
    for at, verb in enumerate([*verbs, "end"]):
        outcomes = {language: report[at] if at < len(report) else None for language, report in reports.items()}
        expected = outcomes[REFERENCE]
        # Such a script compares nothing from here on, even if all languages agree.
        if expected is not None and ("hangs" in expected or "breaks" in expected):
            return Difference(at, verb, outcomes, (REFERENCE,))

        others = tuple(language for language, outcome in outcomes.items() if as_text(outcome) != as_text(expected))
        if others:
            return Difference(at, verb, outcomes, others)
    return None
