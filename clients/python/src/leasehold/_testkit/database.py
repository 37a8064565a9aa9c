"""The testkit's side of the holder's second connection. It answers each line from memory, and runs what is due."""

import json
from collections import deque
from contextvars import copy_context

from .._core.channel import Message, failure
from .._core.member import Member
from .._objects.owner.store import Store
from .alarms import Alarms
from .calls import Calls
from .outbox import Outbox
from .outputs import Outputs
from .reads import Reads
from .runner import Runner
from .tables import Tables, name_in
from .tasks import Tasks


class PretendStore(Tables):
    """The simulated database. Its rows, messages, tasks and clock outlive memberships."""

    def __init__(self) -> None:
        super().__init__()
        self.alarms = Alarms(self)
        self.outbox = Outbox(self)
        self._outputs = Outputs(self)
        self.tasks = Tasks(self, self.outbox, self._outputs)
        # One item for each upcoming commit that must report an unknown outcome. `True` means that the commit is stored
        # anyway.
        self.unknown_commits: deque[bool] = deque()
        self._runner: Runner | None = None

    def connect(self, member: Member, store: Store) -> None:
        def write(lines: bytes) -> None:
            member.loop.call_soon(self._read, runner, lines, context=context)

        # Lines are handled in this context. As with a real socket, a method then does not see its caller's context.
        context = copy_context()
        runner = self._runner = Runner(member, store)
        self._calls = Calls(self, runner)
        self._reads = Reads(self, self._outputs, runner)

        self.alarms.connect(runner)
        self.outbox.connect(runner)
        self.tasks.connect(runner, self._calls)
        store.unix_ms = lambda: self.unix_ms
        store.connected(write, reports=False)

    def disconnect(self) -> None:
        if self._runner is not None:
            self._runner = None
            self.tasks.disconnect()
            self._calls.close()
            self._reads.close()

    def start_due(self) -> None:
        """Starts all that can run now. Call it after each change of the rows, the shards or the clock."""
        if self._runner is not None:
            self.alarms.start_due()
            self.outbox.start_due()
            self.tasks.start_due()
            self._calls.start_waiting()
            self._reads.answer_waiting()

    def move_clock(self, end: int) -> None:
        """Moves the clock to the next time at which something is due, but not beyond `end`."""
        alarm = self.alarms.timetable.next_time() if self.exact_time else None
        times = (end, alarm, self.outbox.timetable.next_time(), self.tasks.next_time())
        by = max(0, min(it for it in times if it is not None) - self.unix_ms)
        self.unix_ms += by
        self.tasks.clock_moved(by)

    def _read(self, runner: Runner, lines: bytes) -> None:
        if runner is self._runner:
            for line in lines.splitlines():
                self.handle(json.loads(line))
            self.start_due()
            runner.changes.notify()

    def handle(self, line: Message) -> None:
        assert self._runner is not None
        match line["type"]:
            case "alarms":
                self.alarms.subscribe(line["kind"], line["max"])
            case "alarm_done":
                self.alarms.done(name_in(line), failed=line.get("failed", False))
            case "task":
                self.tasks.define(line)
            case "attempt_call":
                self.tasks.call(line)
            case "emit":
                self.tasks.emit(line)
            case "attempt_done":
                self.tasks.done(line)
            case "time_used":
                pass  # Here the timeouts of tasks go by the clock that the test moves.
            case "call":
                self._calls.receive(line)
            case "ran":
                self._runner.jobs.pop(line["run"]).ran(line)
            case "read" | "page" | "follow":
                self._reads.receive(line)
            case "abandon":
                self._reads.abandon(line["request"])
            case _:
                self._runner.reply(line, self.answer(line))

    def answer(self, request: Message) -> Message:
        match request["type"]:
            case "serve":
                # No other process knows the secret of a pretend cluster.
                return {"type": "served", "status": 403, "body": ""}
            case "load" if request.get("document") and name_in(request) in self.deleted_documents:
                return {"type": "object", "version": 0, "deleted": True}
            case "load":
                logs = self.life(name_in(request)).logs
                return {"type": "object", **self.row(name_in(request))} | ({"logs": dict(logs)} if logs else {})
            case "result":
                return self._answer_result(request)
            case "keys":
                return {"type": "keys", "keys": self.keys(request)}
            case "entries":
                return {"type": "entries", "entries": self.entries(request)}
            case _:
                return self._answer_commit(request)

    def _answer_result(self, request: Message) -> Message:
        name = name_in(request)
        result = self.result(name, None, request["idempotency_key"])
        if result is None:
            return {"type": "result"}

        first = self.request_lines[name, request["idempotency_key"]]
        if first is not None and request.get("request_line", first) != first:
            return failure("INVALID_ARGUMENT", "idempotency_key: it was used for another HTTP method or path")
        return {"type": "result", "result": result}

    def _answer_commit(self, request: Message) -> Message:
        assert self._runner is not None
        name = name_in(request)
        completed = [(self._runner.jobs[it["run"]], it["outcome"]) for it in request.get("runs", ())]

        if request["version"] != self.row(name)["version"]:
            return failure("VERSION_CONFLICT", "somebody else has changed the row")
        if not all(job.is_wanted() for job, _ in completed):
            return failure("VERSION_CONFLICT", "its timer was cancelled, or its attempt has ended")
        if len(completed) > 1 and not self.tasks.calls_ended_by(request).isdisjoint(job for job, _ in completed):
            return failure("VERSION_CONFLICT", "an attempt's call shares the commit that ends the attempt")
        if why := self.outbox.overflow(request):
            return failure("BACKLOG_FULL", why)

        is_unknown = bool(self.unknown_commits)
        if not is_unknown or self.unknown_commits.popleft():
            for job, outcome in completed:
                job.committed(outcome)
            self.commit(request)
            self.outbox.commit(request)
            self.alarms.commit(request)
            self.tasks.commit(request)

        if is_unknown:
            return failure("OUTCOME_UNKNOWN", "the test has called fail_next_commit")
        return {"type": "committed", "version": self.row(name)["version"]}
