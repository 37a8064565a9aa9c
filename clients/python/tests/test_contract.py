"""Plays the scenarios of tests/contract on the testkit. Its README has the format."""

import json
from pathlib import Path

import pytest
from contract_player import code_of, numbered_steps, playing
from contract_tables import Broken
from leasehold import ConstraintViolated, LeaseholdError

SCENARIOS = {
    f"{file.stem}: {name}": scenario
    for file in sorted((Path(__file__).parents[3] / "tests/contract").glob("*.json"))
    for name, scenario in json.loads(file.read_bytes()).items()
}
assert SCENARIOS


def fits(given, expected):
    if isinstance(expected, dict):
        return isinstance(given, dict) and all(it in given and fits(given[it], expected[it]) for it in expected)
    if isinstance(expected, list):
        return isinstance(given, list | tuple) and len(given) == len(expected) and all(map(fits, given, expected))
    return type(given) is type(expected) and given == expected


async def check(step, work):
    if "fails" in step:
        with pytest.raises((LeaseholdError, Broken)) as raised:
            await work
        assert code_of(raised.value) == step["fails"] and step.get("saying", "") in str(raised.value)
        if "violates" in step:
            assert isinstance(raised.value, ConstraintViolated) and fits(vars(raised.value), step["violates"])
        return
    given = await work
    assert "gives" not in step or fits(given, step["gives"]), f"it gave {given}"
    assert "count" not in step or len(given) == step["count"]


@pytest.mark.parametrize("name", SCENARIOS, ids=list(SCENARIOS))
async def the_testkit_keeps_the_contract(name, monkeypatch, caplog):
    scenario = SCENARIOS[name]
    async with playing(scenario, monkeypatch, caplog, is_live=name.startswith("live-")) as player:
        for number, step in numbered_steps(scenario):
            try:
                await check(step, player.take(step))
            except BaseException as error:
                error.add_note(f"in step {number}: {json.dumps(step)}")
                raise
        assert not player.background
