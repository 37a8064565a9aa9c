"""The judge of the ledger, the service of `make trial NAME=soak`. It compares what callers saw with rows that SQL has read.

Each effect appends an entry to its object's log, and folds the entry's id into the object's state. A caller's *post* is
one effect. Its turn sends a message or a timer to some keys, and each of those must lead to one further effect. If
a task leads to it, each attempt first appends two *steps*, such as "attempt 1 began" and "attempt 1 ended".
"""

import collections
import functools
import itertools
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

POST = "post"


class Entry(NamedTuple):
    key: str
    number: int
    id: str
    # `POST`, a step, or the method that the post has sent.
    cause: str
    at_ms: int


class Post(NamedTuple):
    id: str
    key: str
    method: str
    to: tuple[str, ...]
    # With a time, the turn sets timers.
    due_ms: int | None = None
    # The account keeps it in its state until its next post. It makes a request and a commit large.
    memo: str = ""


def step_of(entry: Entry) -> tuple[int, str] | None:
    """Steps sort in the order in which they may happen."""
    words = entry.cause.split()
    return (int(words[1]), words[2]) if words[0] == "attempt" else None


def checksum(ids: list[str]) -> int:
    return functools.reduce(lambda so_far, it: (so_far * 31 + int(it[:6], 16)) % 1_000_003, ids, 0)


@dataclass
class Evidence:
    # From callers: all that they have sent, and the entry's number in each answer.
    posts: dict[str, Post]
    acknowledged: list[tuple[str, int]]
    # What each key's follower got. It begins a new list when it is told that its cursor is lost.
    followed: dict[str, list[list[Entry]]]
    # From one snapshot of the database, taken later.
    entries: list[Entry]
    checksums: dict[str, int]
    # What a primary had, and the replica that replaced it lacked.
    lost_by_database: set[Entry] = field(default_factory=set)

    def logs(self) -> dict[str, list[Entry]]:
        by_key = itertools.groupby(sorted(self.entries), lambda it: it.key)
        return collections.defaultdict(list, {key: list(log) for key, log in by_key})

    def stored_posts(self) -> dict[str, Entry]:
        return {it.id: it for it in self.entries if it.cause == POST and it.id in self.posts}

    def expected(self) -> set[tuple[str, str, str]]:
        """The key, id and cause of each effect that the stored posts must have."""
        posts = [self.posts[it] for it in self.stored_posts()]
        return {(it.key, it.id, POST) for it in posts} | {(to, it.id, it.method) for it in posts for to in it.to}

    def effects(self) -> collections.Counter[tuple[str, str, str]]:
        return collections.Counter((it.key, it.id, it.cause) for it in self.entries)


def lost_posts(seen: Evidence) -> Iterator[object]:
    known = {(it.id, it.number) for it in (*seen.entries, *seen.lost_by_database) if it.cause == POST}
    return (
        f"{id}, number {number} of {seen.posts[id].key}"
        for id, number in seen.acknowledged
        if (id, number) not in known
    )


def doubled_effects(seen: Evidence) -> Iterator[object]:
    return (f"{effect}, {count} times" for effect, count in seen.effects().items() if count > 1)


def effects_without_a_post(seen: Evidence) -> Iterator[object]:
    expected = seen.expected()
    for entry in seen.entries:
        cause = seen.posts[entry.id].method if step_of(entry) and entry.id in seen.posts else entry.cause
        if (entry.key, entry.id, cause) not in expected:
            yield entry


def states_that_differ_from_their_logs(seen: Evidence) -> Iterator[object]:
    logs = seen.logs()
    for key in sorted(logs.keys() | seen.checksums.keys()):
        if not is_numbered(logs[key]) or checksum([it.id for it in logs[key]]) != seen.checksums.get(key):
            yield key


def messages_out_of_order(seen: Evidence) -> Iterator[object]:
    sent, last = seen.stored_posts(), {}
    for entry in sorted(seen.entries):
        if entry.cause == "receive" and (post := sent.get(entry.id)) and seen.posts[post.id].due_ms is None:
            if last.get((post.key, entry.key), 0) > post.number:
                yield entry
            last[post.key, entry.key] = post.number


def attempts_out_of_turn(seen: Evidence) -> Iterator[object]:
    """No attempt writes after a later one, or after the task's effect. That effect follows the last attempt's end."""
    last, finished = {}, set()
    for entry in sorted(it for it in seen.entries if it.cause != POST):
        task = entry.key, entry.id
        if step := step_of(entry):
            if task in finished or step < last.get(task, step):
                yield entry
            last[task] = step
        else:
            if task in last and last[task][1] != "ended":
                yield entry
            finished.add(task)


def early_timers(seen: Evidence) -> Iterator[object]:
    due = {it.id: it.due_ms or 0 for it in seen.posts.values()}
    return (it for it in seen.entries if it.cause != POST and it.at_ms < due.get(it.id, 0))


def misled_followers(seen: Evidence) -> Iterator[object]:
    stored = set(seen.entries)
    for key, lists in seen.followed.items():
        for got in lists:
            if not is_numbered(got):
                yield f"{key}: an entry was skipped or repeated"
            if unknown := set(got) - stored - seen.lost_by_database:
                yield f"{min(unknown)} was followed, and is not stored"
            if any(first not in stored and second in stored for first, second in itertools.pairwise(got)):
                yield f"{key}: it went on after a lost entry, and was not told"
        yield from (f"{key}: a good cursor was called lost" for got in lists[:-1] if not got or got[-1] in stored)


def missing_effects(seen: Evidence) -> Iterator[object]:
    yield from sorted(seen.expected() - seen.effects().keys())


def followers_behind(seen: Evidence) -> Iterator[object]:
    logs = seen.logs()
    return (key for key, lists in seen.followed.items() if lists[-1] != logs[key])


def is_numbered(log: list[Entry]) -> bool:
    return all(entry.number == number for number, entry in enumerate(log, 1))


ALWAYS = (
    lost_posts,
    doubled_effects,
    effects_without_a_post,
    states_that_differ_from_their_logs,
    messages_out_of_order,
    attempts_out_of_turn,
    early_timers,
    misled_followers,
)
AT_REST = (missing_effects, followers_behind)


def judge(seen: Evidence, at_rest: bool) -> dict[str, list[object]]:
    """What each check has found. `at_rest` says that callers have stopped, and that no work is left."""
    return {check.__name__.replace("_", " "): list(check(seen)) for check in ALWAYS + AT_REST * at_rest}
