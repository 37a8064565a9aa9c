"""The ledger's callers and followers. They keep all that they have sent and seen, for the judge."""

import collections
import contextlib
import itertools
import json
import secrets
import threading
import time
import uuid
from collections.abc import Iterable

from chaos.up.callers import RETRY_FOR_S, Call, Callers
from testbed import calls
from testbed.waiting import poll
from testbed.workloads.ledger_judge import Entry, Post

ACCOUNTS = tuple(f"account-{number}" for number in range(11))
FOLLOWED = ACCOUNTS[:3]
PAUSE_S, TIMER_S = 0.4, 2
# A follower connects again after this silence. The service sends something every 2 s.
SILENCE_S = 8
# So many of the last failed posts are sent again, under the same idempotency key.
REPEATS = 50
# The memo of a large post fills several packets.
LARGE_MEMO_BYTES = 4000


class LedgerCallers(Callers):
    def __init__(self, address: str) -> None:
        super().__init__(address)
        # What the steady posts send, and after how many seconds.
        self.sequels = [("receive", None), ("receive", TIMER_S), ("arm", None)]
        self.posts: dict[str, Post] = {}
        self.followed: dict[str, list[list[Entry]]] = {key: [[]] for key in FOLLOWED}
        self.to_repeat: collections.deque[tuple[Post, str]] = collections.deque(maxlen=REPEATS)

    def draft(self, key: str, method: str = "receive", to: Iterable[str] = (), after_s: float | None = None) -> Post:
        due_ms = None if after_s is None else round(time.time() + after_s) * 1000
        post = Post(uuid.uuid4().hex, key, method, tuple(to), due_ms)
        self.posts[post.id] = post
        return post

    def draft_large(self, key: str) -> Post:
        post = self.draft(key)._replace(memo=secrets.token_hex(LARGE_MEMO_BYTES // 2))
        self.posts[post.id] = post
        return post

    def send(self, post: Post, route: str = "calls", address: str | None = None) -> Call:
        self.calls.append(made := Call(post.key, f"POST /{route}/{post.key}", post, post.id))
        poll(lambda: made.attempt(address or self.address), 1, RETRY_FOR_S)
        made.ended = time.monotonic()
        return made

    def send_or_repeat_later(self, post: Post, route: str) -> None:
        if self.send(post, route).failed:
            self.to_repeat.append((post, route))
        else:
            with contextlib.suppress(IndexError):  # None waits.
                self.send(*self.to_repeat.popleft())

    def keep_posting(self) -> None:
        """Each account takes each route with each sequel in turn. It waits for no answer, so the pace is steady."""
        pairs = zip(ACCOUNTS, ACCOUNTS[1:] + ACCOUNTS[:1], strict=True)
        ways = itertools.product(("calls", "blocks"), self.sequels)
        for (key, to), (route, (method, after_s)) in zip(itertools.cycle(pairs), itertools.cycle(ways)):
            if self.stopped.wait(PAUSE_S):
                return
            self.begin(self.send_or_repeat_later, self.draft(key, method, [to], after_s), route)

    def follow(self, key: str, until: threading.Event) -> None:
        """As a browser does, it connects again with its last cursor."""
        lists, cursor = self.followed[key], {}
        while not until.wait(1):
            connection = calls.connect(self.address, timeout=SILENCE_S)
            with contextlib.closing(connection), contextlib.suppress(*calls.BROKEN):
                response = calls.send(connection, f"GET /logs/{key}", **cursor).getresponse()
                while response.status == 200 and not until.is_set() and (line := response.readline()).endswith(b"\n"):
                    if "lost" in (got := json.loads(line.strip() or "{}")):
                        lists.append([])
                        cursor = {}
                    elif got:
                        lists[-1].append(Entry(key, got["number"], *got["value"]))
                        cursor = {"After": got["cursor"]}

    def acknowledged(self) -> list[tuple[str, int]]:
        return [(it.id, int(it.text)) for it in self.calls if it.succeeded and it.ended < time.monotonic()]
