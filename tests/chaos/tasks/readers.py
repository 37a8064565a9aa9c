"""The readers of `make demo NAME=tasks`. Each follows one answer through HAProxy, as the example's page does."""

import contextlib
import json
import threading
import time
from typing import Any

from testbed import calls

SILENCE_S, PAUSE_S = 12, 1


class Reader:
    def __init__(self, address: str, key: str, task: str, reload_after: int | None = None) -> None:
        """It forgets its text and its cursor once, after `reload_after` events."""
        self.address, self.request = address, f"GET /conversations/{key}/answers/{task}"
        self.reload_after, self.events, self.resumes = reload_after, 0, 0
        # The text of each attempt that it has seen.
        self.attempts, self.cursor = [""], ""
        # The status of the end, or the reason of a final refusal.
        self.end: str | None = None
        threading.Thread(target=self.run, daemon=True).start()

    @property
    def result(self) -> tuple[str, str | None]:
        return self.attempts[-1], self.end

    def run(self) -> None:
        while self.end is None:
            with contextlib.suppress(*calls.BROKEN):
                self.read()
            time.sleep(PAUSE_S)

    def read(self) -> None:
        with contextlib.closing(calls.connect(self.address, timeout=SILENCE_S)) as connection:
            response = calls.send(connection, self.request, Last_Event_ID=self.cursor).getresponse()
            if response.status in (400, 404, 410):
                self.end = json.load(response)["reason"]
            if response.status != 200:
                return
            self.resumes += bool(self.cursor)
            for line in response:
                if line.startswith(b"data:") and line.endswith(b"\n") and (event := json.loads(line[5:])):
                    self.take(event)
                    if self.events == self.reload_after:
                        self.attempts, self.cursor, self.end = [""], "", None
                        return

    def take(self, event: dict[str, Any]) -> None:
        self.cursor, self.events = event["cursor"], self.events + 1
        if event["type"] == "item":
            self.attempts[-1] += event["value"]
        elif event["type"] == "restart":
            self.attempts.append("")
        else:
            self.end = event["status"]

    def has_only_starts_of(self, texts: list[str]) -> bool:
        """Whether each attempt has given it nothing but the start of its own text from the model."""
        left = iter(texts)
        return all(any(text.startswith(it) for text in left) for it in self.attempts if it)

    def __repr__(self) -> str:
        return f"{self.request}: {self.attempts}, {self.end}"
