"""The kind that plays the scripts of tests/contract/README.md."""

import asyncio
import json
from collections import defaultdict
from dataclasses import asdict
from datetime import timedelta
from typing import Any

from contract_tables import INSERTED, Broken, box_kind
from leasehold import NotFound, ObjectError, OutcomeUnknown, Rejected, Task, TaskFailure

MS = timedelta(milliseconds=1)
ERROR_CLASSES = {"OUTCOME_UNKNOWN": OutcomeUnknown, "NOT_FOUND": NotFound}


def numbered(value, count):
    text = json.dumps(value)
    return [json.loads(text.replace("#", str(it + 1))) for it in range(count)]


def collection(box, of):
    form, name = of.split(":")
    return getattr(box, form)(name)


class Panic(BaseException):
    pass


class Boxes:
    """Each scenario has its own. `actor` is a turn or an attempt. An action returns the list of what it gives."""

    def __init__(self, on_alarm, tables=()):
        self.kind = box_kind(tables, self.on_alarm)
        self.alarm_script, self.start = on_alarm, None
        self.marks, self.attempts, self.ids, self.flags = [], [], {}, defaultdict(asyncio.Event)
        # The ids of the tasks with an output, and the cursor of the last event that a step has taken.
        self.started, self.cursor = [], None
        method, task = self.kind.method, self.kind.task
        self.methods = {
            "run": method(self.run),
            "run_async": method(self.run_async),
            "run_existing": method(name="run_existing", must_exist=True)(self.run),
            "run_creating": method(name="run_creating", creates=True)(self.run),
            "keep": method(self.keep),
            "relay": method(self.relay),
        }
        ends = {"then": self.methods["run"], "on_failure": method(self.gave_up)}
        self.tasks = {
            "work": task(tries=3, timeout=60, limit=2, **ends)(self.work),
            "once": task(name="once", tries=1, **ends)(self.work),
            "bare": task(name="bare")(self.work),
            "stream": task(name="stream", tries=2, timeout=60, limit=2, output=Any, **ends)(self.work),
            "brief": task(name="brief", tries=1, on_failure=ends["on_failure"], output=Any, keep_output=10)(self.work),
            "echo": task(then=self.methods["keep"])(self.echo),
        }

    def run(self, box, script):
        return [given for action in script for given in self.act(box, action, script)]

    async def run_async(self, actor, script):
        return [given for action in script for given in await self.act_async(actor, action, script)]

    def gave_up(self, box, failure: TaskFailure):
        box.state.append(asdict(failure) | {"id": self.number_of(failure.id)})

    def keep(self, box, parts: list[bytes]) -> list[bytes]:
        for part in parts:
            box.log("blobs", bytes).append(part)
        return parts

    def relay(self, box, parts: list[bytes]) -> list[bytes]:
        box.send(self.methods["keep"], "b", parts)
        self.tasks["echo"].start(box, parts)
        return parts

    async def work(self, task, script):
        self.attempts.append(task)
        return await self.run_async(task, script)

    async def echo(self, _, parts: list[bytes]) -> list[bytes]:
        return parts

    async def on_alarm(self, key):
        await self.open(key, self.alarm_script)

    async def open(self, key, script):
        async with self.kind.open(key) as box:
            return await self.run_async(box, script)

    async def open_once(self, key, idempotency_key, script):
        async with self.kind.open(key, idempotency_key=idempotency_key) as box:
            if not box.repeated:
                box.result = await self.run_async(box, script)
        return box.result

    def number_of(self, task_id):
        return self.ids.setdefault(task_id, len(self.ids) + 1)

    def since_start(self, time):
        return time and (time - self.start) // MS

    def value(self, actor, value):
        match value:
            case "$now":
                return self.since_start(self.kind.now())
            case "$due" | "$alarm":
                return self.since_start(getattr(actor, value[1:]))
            case "$key" | "$attempt" | "$may_have_begun" | "$name":
                return getattr(actor, value[1:])
            case "$state":
                return list(actor.state)
            case "$id":
                return self.number_of(actor.id)
            case str() if value.startswith("$text:"):
                return "x" * int(value.removeprefix("$text:"))
        return value

    def timing(self, when):
        after, at = when.get("after"), when.get("at")
        return {
            "after": None if after is None else after * MS,
            "at": None if at is None else self.start + at * MS,
            "name": when.get("name"),
        }

    def act(self, actor, action, script):
        match action:
            case ["mark", value]:
                self.marks.append(self.value(actor, value))
            case ["fail", flag]:
                if not self.flags[flag].is_set():
                    raise Broken(flag)
            case ["throw"]:
                raise Broken("thrown")
            case ["panic"]:
                raise Panic
            case ["raise", code]:
                raise ERROR_CLASSES.get(code, ObjectError)(code, "raised")
            case ["reject", code]:
                raise Rejected("refused", code)
            case ["reject", code, message]:
                raise Rejected(message, code)
            case ["note", value]:
                actor.state.append(self.value(actor, value))
            case ["clear"]:
                actor.state.clear()
            case ["give", value]:
                return [self.value(actor, value)]
            case ["delete"]:
                actor.delete()
            case ["erase"]:
                actor.erase()
            case ["publish", value]:
                actor.publish(self.value(actor, value))
            case ["cancel", name]:
                actor.cancel(name)
            case ["alarm", ms]:
                actor.alarm = None if ms is None else actor.now() + ms * MS
            case ["send" | "start", _, _]:
                self.act(actor, [*action, {}], script)
            case ["send", key, sent, when]:
                actor.send(self.methods[when.get("method", "run")], key, sent, **self.timing(when))
            case ["start", task, sent, when]:
                if task_id := self.tasks[task].start(actor, sent, **self.timing(when)):
                    self.started.append(task_id)
            case ["again", ms]:
                actor.send(self.methods["run"], actor.key, script, at=actor.due + ms * MS)
            case ["append", of, value]:
                return [collection(actor, of).append(self.value(actor, value))]
            case ["put", of, position, value]:
                collection(actor, of).put(position, self.value(actor, value))
            case ["remove", of, position]:
                collection(actor, of).delete(position)
            case ["insert", name, fields]:
                table, make_row = INSERTED[name]
                actor.insert(table, make_row(**fields))
            case ["repeat", count, repeated]:
                return self.run(actor, numbered(repeated, count))
            case ["return", result]:
                return result
            case _:
                raise ValueError(f"unknown action: {action}")
        return []

    async def act_async(self, actor, action, script):
        match action:
            case ["wait", flag]:
                try:
                    await self.flags[flag].wait()
                except asyncio.CancelledError:
                    if isinstance(actor, Task):
                        self.marks.append("stopped")
                    raise
            case ["call", key, sent]:
                await self.methods["run"].call(key, sent)
            case ["get", of, position]:
                return [await collection(actor, of).get(position)]
            case ["page", of, bounds]:
                return [[list(pair) for pair in await collection(actor, of).page(**bounds)]]
            case ["trim", of, bounds]:
                return [await collection(actor, of).delete_range(**{"limit": 100} | bounds)]
            case ["own_call", sent]:
                given = await actor.call(self.methods["run"], sent)
                self.marks.extend(given)
            case ["emit", value]:
                await actor.emit(self.value(actor, value))
            case ["emit_many", count]:
                for number in range(1, count + 1):
                    await actor.emit(number)
            case ["in_attempt", number, inner]:
                return await self.act_async(actor, inner, script) if actor.attempt == number else []
            case _:
                return self.act(actor, action, script)
        return []
