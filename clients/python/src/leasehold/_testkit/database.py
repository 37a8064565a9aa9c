"""The testkit's side of the holder's second connection. It answers each line from memory, and runs what is due."""

import json
from collections import Counter, deque
from collections.abc import Iterator
from contextvars import copy_context

from .._core.channel import Message, failure
from .._core.member import Member
from .._objects.owner.store import Store
from .calls import Calls
from .outbox import Outbox
from .reads import Reads
from .runner import Runner
from .tables import Name, Tables, name_in, next_pause

FEATURES = ("entries", "calls", "messages", "follow")


class PretendStore(Tables):
    """Rows, messages and the clock outlive memberships."""

    _member: Member
    _store: Store

    def __init__(self) -> None:
        super().__init__()
        self.outbox = Outbox(self)
        # For each of the next commits that end as unknown: whether it lands.
        self.unknown_commits: deque[bool] = deque()
        self._max_alarms: dict[str, int] = {}
        self._unanswered: set[Name] = set()
        # The last pause of an alarm that has failed, and its end.
        self._backoffs: dict[Name, tuple[int, int]] = {}
        self._runner: Runner | None = None

    def connect(self, member: Member, store: Store) -> None:
        def write(lines: bytes) -> None:
            member.loop.call_soon(self._read, runner, lines, context=context)

        # As with a socket, a method does not see the context of its caller.
        context = copy_context()
        self._member, self._store = member, store
        self._max_alarms, self._unanswered, self._backoffs = {}, set(), {}
        runner = self._runner = Runner(member, store)
        self._calls, self._reads = Calls(self, runner), Reads(self, runner)
        self.outbox.connect(runner)
        store.unix_ms = lambda: self.unix_ms
        store.connected(write, FEATURES)

    def disconnect(self) -> None:
        if self._runner is not None:
            self._runner = None
            self._calls.close()
            self._reads.close()

    def start_due(self) -> None:
        """Comes after each change of the rows, the shards or the clock."""
        if self._runner is not None:
            self._send_alarms()
            self.outbox.start_due()
            self._calls.start_waiting()
            self._reads.answer_waiting()

    def alarms_are_done(self) -> bool:
        return not self._unanswered and not any(self._due_alarms())

    def _send_alarms(self) -> None:
        running = Counter(kind for kind, _ in self._unanswered)
        for alarm, kind, key, epoch in sorted(self._due_alarms()):
            if running[kind] < self._max_alarms.get(kind, 0):
                running[kind] += 1
                self._unanswered.add((kind, key))
                self._store.receive({"type": "alarm", "kind": kind, "key": key, "epoch": epoch, "alarm": alarm})

    def _due_alarms(self) -> Iterator[tuple[int, str, str, int]]:
        for (kind, key), alarm in self.alarms.items():
            _, paused_until = self._backoffs.get((kind, key), (0, 0))
            member = self._member
            if max(alarm, paused_until) <= self.unix_ms and (kind, key) not in self._unanswered and member.serving:
                assignment = member.serving.get(self._store.membership.shard_of(key))
                if assignment and assignment.lease.valid_for and self._store.kinds[kind].on_alarm:
                    yield alarm, kind, key, assignment.epoch

    def _read(self, runner: Runner, lines: bytes) -> None:
        if runner is self._runner:
            for line in lines.splitlines():
                self.handle(json.loads(line))
            self.start_due()
            self._member.changes.notify()

    def handle(self, line: Message) -> None:
        assert self._runner is not None
        match line["type"]:
            case "alarms":
                self._max_alarms[line["kind"]] = line["max"]
            case "alarm_done":
                self._alarm_done(name_in(line), failed=line.get("failed", False))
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

    def _alarm_done(self, name: Name, *, failed: bool) -> None:
        self._unanswered.discard(name)
        last_pause, _ = self._backoffs.pop(name, (0, 0))
        if failed:
            self._backoffs[name] = (pause := next_pause(last_pause), self.unix_ms + pause)

    def answer(self, request: Message) -> Message:
        match request["type"]:
            case "serve":
                # No other process knows the secret of a pretend cluster.
                return {"type": "served", "status": 403, "body": ""}
            case "load":
                logs = self.life(name_in(request)).logs
                return {"type": "object", **self.row(name_in(request))} | ({"logs": dict(logs)} if logs else {})
            case "result":
                result = self.result(name_in(request), None, request["idempotency_key"])
                return {"type": "result"} | ({} if result is None else {"result": result})
            case "entries":
                return {"type": "entries", "entries": self.entries(request)}
            case _:
                return self._answer_commit(request)

    def _answer_commit(self, request: Message) -> Message:
        assert self._runner is not None
        name = name_in(request)
        completed = [(self._runner.jobs[it["run"]], it["outcome"]) for it in request.get("runs", ())]
        if request["version"] != self.row(name)["version"]:
            return failure("VERSION_CONFLICT", "somebody else has changed the row")
        if not all(job.is_wanted() for job, _ in completed):
            return failure("VERSION_CONFLICT", "the timer was cancelled")
        if why := self.outbox.overflow(request):
            return failure("BACKLOG_FULL", why)
        is_unknown = bool(self.unknown_commits)
        if not is_unknown or self.unknown_commits.popleft():
            for job, outcome in completed:
                job.committed(outcome)
            self.commit(request)
            self.outbox.commit(request)
            if request.get("delete"):
                self._backoffs.pop(name, None)
        if is_unknown:
            return failure("OUTCOME_UNKNOWN", "the test has called fail_next_commit")
        return {"type": "committed", "version": self.row(name)["version"]}
