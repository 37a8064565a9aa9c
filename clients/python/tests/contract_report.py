"""Plays scenarios without their expectations, and reports how each step has ended. tests/drift compares the reports.

It answers each line of its input, which is a scenario, with one line of outcomes.
"""

import asyncio
import json
import logging
import sys

import pytest
from contract_player import Hangs, Json, code_of, numbered_steps, playing
from leasehold._testkit.process import SharedProcess

# An idle holder asks for a request after 1 ms, and then less and less often. Those requests would take most of the time,
# so each pause is this many times as long. To the holder, that looks like a busy machine.
PAUSE_FACTOR = 16


class Log(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.records: list[logging.LogRecord] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.records.append(record)


def lengthen_pauses() -> None:
    exchange = SharedProcess.exchange

    def exchange_and_lengthen(process: SharedProcess, request: Json) -> Json:
        response = exchange(process, request)
        uptime_ms = request.get("uptime_ms", 0)
        response["next_uptime_ms"] = uptime_ms + (response["next_uptime_ms"] - uptime_ms) * PAUSE_FACTOR
        return response

    SharedProcess.exchange = exchange_and_lengthen


async def play(scenario: Json, monkeypatch: pytest.MonkeyPatch, log: Log, outcomes: list[Json]) -> None:
    async with playing(scenario, monkeypatch, log, is_live=True) as player:
        for _, step in numbered_steps(scenario):
            try:
                outcomes.append({"gives": await player.take(step)})
            except Hangs:
                outcomes.append({"hangs": True})
                return
            except Exception as error:
                code = code_of(error)
                if code is None:
                    raise
                outcomes.append({"fails": code})


def serve() -> None:
    lengthen_pauses()
    log = Log()
    logging.getLogger().addHandler(log)

    for line in sys.stdin:
        log.records.clear()
        outcomes: list[Json] = []
        with pytest.MonkeyPatch.context() as monkeypatch:
            try:
                asyncio.run(play(json.loads(line), monkeypatch, log, outcomes))
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - The report has it.
                outcomes.append({"breaks": repr(error)})
        print(json.dumps(outcomes), flush=True)


if __name__ == "__main__":
    serve()
