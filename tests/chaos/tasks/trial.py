"""One row of `make demo NAME=tasks`: the steps and the judgements that rows share. Each account gets one prompt."""

import collections
import contextlib
import functools
import json
import time
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor

from chaos.tasks.cluster import BROWSER, Client, Service
from chaos.tasks.readers import Reader
from chaos.up.callers import Call, Callers
from chaos.up.cluster import MACHINES
from chaos.up.trial import RECOVERY_S, SiteTrial
from testbed.calls import call
from testbed.checks import expect
from testbed.clusters.units import Unit
from testbed.rows import Finding
from testbed.waiting import poll, wait_for

ANSWERS, CALLERS, POLL_S = 100, 16, 0.5
# Every fourth reader starts over after five events, as a page that is reloaded.
RELOADING, RELOAD_AFTER = 4, 5


class TasksTrial(SiteTrial):
    site: Service

    def __init__(self, row: str, site: Service, findings: list[Finding]) -> None:
        super().__init__(row, site, Callers(site.front), findings)
        # All accounts, and those with a tab in Chromium.
        self.keys: list[str] = []
        self.watched: list[str] = []
        self.cancelled: set[str] = set()
        self.deleted: set[str] = set()
        self.readers: dict[str, Reader] = {}

    @functools.cached_property
    def browser(self) -> Client:
        return Client(self.site, BROWSER)

    def until(self, what: str, holds: Callable[[], object], within: float = RECOVERY_S) -> None:
        self.say(f"waiting for {what}")
        wait_for(what, holds, POLL_S, within)

    def start(self, *flags: str, accounts: int = ANSWERS) -> list[Unit]:
        self.site.start_database_and_balancer()
        self.site.start_mock()
        units = self.admit(self.site.start_new(machine, *flags) for machine in MACHINES[:3])
        self.keys = [f"user-{number}" for number in range(accounts)]
        self.request("PUT", self.keys)
        return units

    def admit(self, started: Iterable[Unit]) -> list[Unit]:
        """Waits until they get requests, and each unit has its share."""
        self.site.await_rotation(*(units := list(started)))
        self.until("equal shares", lambda: self.site.settled(len(self.site.running())))
        return units

    def watch(self, units: list[Unit]) -> None:
        """Opens the page of one account of each."""
        self.watched = [self.site.owned_by([it], self.keys)[-1] for it in units]
        for key in self.watched:
            self.browser.await_text(key, "button:visible", "Send")

    def request(self, verb: str, keys: Iterable[str], path: str = "", prompt: str | None = None) -> list[Call]:
        def send(key: str) -> Call:
            return self.callers.call(key, f"{verb} /conversations/{key}{path}", prompt and {"prompt": f"{prompt} {key}"})

        with ThreadPoolExecutor(CALLERS) as threads:
            calls = list(threads.map(send, keys))
        for made in calls:
            expect(made.succeeded, f"a call failed: {made}")
        return calls

    def keep_signing_up(self) -> None:
        """Steady callers, none of whose calls may fail."""

        def sign_up(caller: str) -> None:
            self.callers.call(key := f"{caller}-{uuid.uuid4().hex}", f"PUT /conversations/{key}")

        self.callers.repeat(sign_up, ("guest", "visitor"))

    def ask(self, keys: Collection[str], prompt: str = "Greet", *, read: bool = True) -> None:
        asked = self.request("POST", keys, "/prompts", prompt)
        for number, it in enumerate(asked if read else ()):
            reload_after = None if number % RELOADING else RELOAD_AFTER
            self.readers[it.key] = Reader(self.site.front, it.key, json.loads(it.text)["id"], reload_after)
        self.until(f"{len(keys)} answers to begin", lambda: {it.key for it in self.site.model_calls()} >= set(keys))

    def await_first_words(self) -> None:
        self.until("each reader to have some text", lambda: all(it.attempts[-1] for it in self.readers.values()))

    def expect_some(self, what: str, count: int) -> None:
        self.note(Finding(what, str(count), "some", count > 0))

    def cancel(self, keys: Collection[str]) -> None:
        self.request("POST", keys, "/cancel")
        self.cancelled.update(keys)

    def delete(self, keys: Collection[str]) -> None:
        self.request("DELETE", keys)
        self.deleted.update(keys)

    @contextlib.contextmanager
    def no_answer_ends(self) -> Iterator[None]:
        """So a fault meets them all, however slow the machine is."""
        self.site.ask_mock("PUT /hold")
        yield
        self.site.ask_mock("DELETE /hold")

    def running_on(self, *units: Unit) -> list[str]:
        names, over = [it.name for it in units], self.cancelled | self.deleted
        keys = {it.key for it in self.site.model_calls() if it.state == "running" and it.unit in names} - over
        self.expect_some(f"answers that run on {', '.join(names)}", len(keys))
        return sorted(keys)

    def repeated(self) -> set[str]:
        return {key for key, count in collections.Counter(it.key for it in self.site.model_calls()).items() if count > 1}

    def await_repeats(self, keys: Collection[str], since: float) -> None:
        self.until(f"{len(keys)} answers to begin again", lambda: self.repeated() >= set(keys))
        self.measured("all of them have begun again after", time.monotonic() - since)

    def expect_model_calls(self, twice: Collection[str] = ()) -> None:
        """Waits until no work is left. The model must have been called once for each account, and twice for these."""
        self.until("all work to end", lambda: not self.site.keys_in("messages"))
        calls, expected = self.site.model_calls(), len(self.keys) + len(twice)
        self.note(Finding("calls of the model", str(len(calls)), str(expected), len(calls) == expected))
        self.expect_none("answers that began again without cause", sorted(self.repeated() - set(twice)))
        self.expect("each answer has one idempotency key", len({it.task for it in calls}) == len(self.keys))

    def expect_held_page(self, key: str) -> None:
        """While no answer ends, a page has its text only from the output: all but the last word."""
        text = "".join(f"{word} " for word in self.site.model_texts()[key][-1].split()[:-1])
        shown = poll(lambda: self.browser.do("read", key, ".answer") == [text], POLL_S)
        self.expect(f"the page of {key} shows the last attempt's words so far", shown)

    def expect_page(self, key: str, text: str) -> None:
        for tab in ("open", "reloaded"):
            if tab == "reloaded":
                self.browser.do("reload", key)
            shown = poll(lambda: self.browser.do("read", key, ".answer") == [text], POLL_S)
            self.expect(f"the {tab} page of {key} shows its answer once", shown)

    def expect_deleted(self) -> None:
        late = [call(self.site.front, f"POST /conversations/{it}/prompts", {"prompt": "Hi"}) for it in self.deleted]
        self.expect_none("prompts to deleted accounts that got no 404", [it for it in late if it.status != 404])
        stored = set().union(*map(self.site.keys_in, ("objects", "entries", "messages")))
        self.expect_none(f"deleted accounts with a row, of {len(self.deleted)}", sorted(stored & self.deleted))

    @functools.cached_property
    def late_readers(self) -> dict[str, Reader]:
        """One for each answer, which has begun after all work had ended, and has ended too."""
        tasks = {it.key: it.task for it in self.site.model_calls()}
        late = {key: Reader(self.site.front, key, task) for key, task in tasks.items()}
        self.wait(RECOVERY_S, lambda: all(it.end for it in (*late.values(), *self.readers.values())))
        return late

    def expect_readers(self, texts: dict[str, list[str]]) -> None:
        def is_right(key: str, reader: Reader) -> bool:
            if key in self.cancelled:
                return reader.result == (self.late_readers[key].attempts[-1], "cancelled")
            is_whole = reader.result == (texts[key][-1], "succeeded")
            if key in self.deleted:
                return reader.end in ("NOT_FOUND", "OBJECT_DELETED") or is_whole and reader is self.readers.get(key)
            return is_whole

        for when, readers in (("live", self.readers), ("late", self.late_readers)):
            wrong = [it for key, it in readers.items() if not (is_right(key, it) and it.has_only_starts_of(texts[key]))]
            if readers:
                self.expect_none(f"{when} readers with a wrong text or end, of {len(readers)}", wrong)

    def expect_resumes(self) -> None:
        def count() -> int:
            return sum(it.resumes > 0 for it in self.readers.values())

        self.expect_some("readers that went on from their cursor", poll(count, POLL_S))

    def finish(self) -> None:
        """The judgements that end every row."""
        self.callers.stop()
        made, events, texts = self.callers.calls, self.site.events(), self.site.model_texts()
        self.expect_none(f"failed calls, of {len(made)}", [it for it in made if it.failed])
        self.expect_none("lost accounts", sorted({it.key for it in made if it.succeeded} - self.deleted - set(events)))
        whole = sorted(set(self.keys) - self.cancelled - self.deleted)
        answers = {key: [it["text"] for it in events[key] if it["type"] == "answer"] for key in whole}
        wrong = [(it, answers[it], texts[it]) for it in whole if answers[it] != texts[it][-1:]]
        self.expect_none(f"stored answers that differ from the model's, of {len(whole)}", wrong)
        self.expect_readers(texts)
        if self.cancelled:
            wrong = [it for it in self.cancelled if events[it][-1]["type"] != "cancelled"]
            self.expect_none(f"cancelled answers that went on, of {len(self.cancelled)}", wrong)
        if self.deleted:
            self.expect_deleted()
        for key in self.watched:
            self.expect_page(key, texts[key][-1])
        self.measured("the row took", time.monotonic() - self.began)
