"""Queues runs and operations for their keys, and answers each once.

A run is one call or message for a method. An operation is an operator's change of an object. All come from the holder,
except the runs of local calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from ..._core.caller import Latest, without_caller
from ..._core.channel import Message
from ..._core.clock import now
from ..._core.interface import HeldShard
from ..._core.tasks import start_task
from ..definitions.definition import Definition
from ..definitions.method import Method
from ..errors import ObjectError
from .batch import Batch, not_here, withdrawn
from .block import MAX_WAITING_TURNS
from .method_run import Run
from .migration import MIGRATION_METHODS
from .operation import Operation
from .outcomes import refusal_fields

if TYPE_CHECKING:
    from .local_calls import LocalCall
    from .store import Store


class RunIntake:
    def __init__(self, store: Store) -> None:
        self._store = store
        # The runs of this connection that have no answer yet, by number. Each is paired with the batch or the operation
        # whose `refuse` ends it.
        self._open: dict[int, tuple[Run | Operation, Batch | Operation]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._migrations: dict[tuple[Definition, str], Method[*tuple[Any, ...], Any]] = {}

    def receive(self, line: Message, local: LocalCall | None = None) -> None:
        try:
            self._enqueue(line, local)
        except ObjectError as refusal:
            if kind := self._store.kinds.get(line["kind"]):
                kind.turns["refused"] += 1
            if local is None:
                self._tell_refusal(line["run"], refusal)
            else:
                self._store.local_calls.end(local, None, refusal)

    def _enqueue(self, line: Message, local: LocalCall | None) -> None:
        store = self._store
        key = line["key"]
        kind = store.kinds.get(line["kind"])
        if kind is None:
            why = f"the owner's release lacks the kind {line['kind']} in `kinds` of its join"
            raise ObjectError("UNKNOWN_METHOD", why)
        method = self._method(kind, line["method"])
        if method is None:
            raise ObjectError("UNKNOWN_METHOD", f"the owner's release lacks the method {kind.name}.{line['method']}")

        assignment = self._admit(line, kind)
        cached = store.cache.objects.get((kind, key))
        run = Run(line, method, local)
        is_call = "message" not in line
        if is_call:
            Latest.caller = now()

        # Calls and messages share no batch, so that calls can overtake messages. For a call, find the last caller in
        # the queue. For a message, find the last background work.
        queue = cached.turns if cached else []
        batch = next((it for it in reversed(queue) if (it.job is None) == is_call), None)
        if not isinstance(batch, Batch) or not batch.take(run):
            batch = Batch(store, assignment, kind, run)
            batch.join_queue()
            self._start(batch.serve())
        self._open[line["run"]] = (run, batch)

    def _method(self, kind: Definition, name: str) -> Method[*tuple[Any, ...], Any] | None:
        if name not in MIGRATION_METHODS:
            return kind.methods.get(name)
        if (kind, name) not in self._migrations:
            self._migrations[kind, name] = Method(kind, name[1:], MIGRATION_METHODS[name], lambda: self._store.requests)
        return self._migrations[kind, name]

    def receive_operation(self, line: Message) -> None:
        try:
            assignment = self._admit(line, self._store.kinds.get(line["kind"]))
        except ObjectError as refusal:
            self._tell_refusal(line["run"], refusal)
        else:
            operation = Operation(self._store, assignment, line)
            self._open[line["run"]] = (operation, operation)
            self._start(operation.serve())

    def _admit(self, line: Message, kind: Definition | None) -> HeldShard:
        """The shard on which `line` may run. Raises `ObjectError` if it is not served, or the key's queue is full."""
        store = self._store
        key = line["key"]
        assignment = store.membership.held(store.membership.shard_of(key))
        if assignment is None or assignment.epoch != line["epoch"] or assignment.ended:
            raise not_here()
        if not assignment.admits and not ("holds" in line and assignment.awaits_calls()):
            raise not_here()

        cached = None if kind is None else store.cache.objects.get((kind, key))
        if cached is not None and len(cached.turns) + cached.sharing > MAX_WAITING_TURNS:
            raise ObjectError("OVERLOADED", f"{cached}: {MAX_WAITING_TURNS} turns wait already")
        return assignment

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = start_task(work, context=without_caller())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def withdraw(self, number: int) -> None:
        if number in self._open:
            _, batch = self._open[number]
            batch.refuse(number, withdrawn())

    def forget_all(self) -> None:
        """Drops the holder's waiting runs, because the connection has ended.

        Those that have begun go on, but the holder refuses their commits. Local calls go on with the next connection.
        """
        earlier = {number: self._open.pop(number) for number in list(self._open) if number > 0}
        for number, (_, batch) in earlier.items():
            batch.refuse(number, not_here())

    def answer(self, run: Run, failure: ObjectError | None) -> None:
        if run.trace is not None:
            if failure is not None:
                run.trace.end(str(failure))
            else:
                run.trace.end("the method failed" if run.is_error else None)

        if run.local is None:
            self.finish(run, run.outcome, failure)
        else:
            del self._open[run.local.number]
            self._store.local_calls.end(run.local, run, failure)

    def finish(self, run: Run | Operation, outcome: str, failure: ObjectError | None) -> None:
        number = run.line["run"]
        # After a reconnection, the number may belong to another run.
        open_run, _ = self._open.get(number, (None, None))
        if open_run is not run:
            return

        del self._open[number]
        # The holder has taken the outcome from the commit, and expects no `ran` line.
        if isinstance(run, Run) and run.is_committed:
            return

        end: Message = {"outcome": outcome} if failure is None else refusal_fields(failure)
        if isinstance(run, Run):
            end["elapsed_us"] = run.elapsed_us()
        self._store.channel.tell({"type": "ran", "run": number} | end)

    def _tell_refusal(self, number: int, refusal: ObjectError) -> None:
        self._store.channel.tell({"type": "ran", "run": number} | refusal_fields(refusal))
