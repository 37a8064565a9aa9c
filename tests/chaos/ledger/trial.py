"""One run of the ledger, as a row or as a soak: its start, the return of service, and the judgement."""

import contextlib
import math
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NoReturn

from chaos.ledger.callers import ACCOUNTS, FOLLOWED, LedgerCallers
from chaos.ledger.cluster import Ledger, Slot
from chaos.ledger.database import read_rows
from chaos.ledger.release import STYLES, Release
from chaos.up.cluster import MACHINES
from chaos.up.rows import LEADERSHIP_TTL_S, LEASE_S
from chaos.up.trial import SiteTrial
from testbed.checks import Failed, expect
from testbed.commands import output
from testbed.rows import Finding
from testbed.workloads.ledger_judge import Evidence, Post, judge

# The defaults in the manual. The restart is the longest pause of `up`, and the back-off the longest of a message.
HUNG_AFTER_S, RESTART_PAUSE_S, DEMOTION_S, STORE_TIMEOUT_S, DELIVERY_S, BACK_OFF_S = 30, 10, 30, 10, 30, 300
# For an application to start and to settle.
START_S = 10
HANG_S = HUNG_AFTER_S + RESTART_PAUSE_S + START_S
OUTAGE_S = LEADERSHIP_TTL_S + LEASE_S + STORE_TIMEOUT_S
PROMOTION_S = DEMOTION_S + OUTAGE_S
# Service returns within this time after the end of any two faults: the two slowest recoveries, one after the other.
RETURN_S = HANG_S + PROMOTION_S
# For a step of a fault, which the other fault may hold up.
STEP_S = 400
POLL_S, THREADS = 1, 32


class LedgerTrial(SiteTrial):
    site: Ledger
    callers: LedgerCallers

    def __init__(self, row: str, site: Ledger, threads: ThreadPoolExecutor, findings: list[Finding]) -> None:
        super().__init__(row, site, LedgerCallers(site.front), findings)
        self.database, self.threads = site.database, threads
        self.background = [threads.submit(site.supervise)]
        # The flags of each `objects retry` that an operator is yet to run.
        self.retries: list[tuple[str, ...]] = []
        self.healthy_at = self.began

    def say(self, text: str) -> None:
        """Also into the folder, with the clock of the units' logs."""
        super().say(text)
        with (self.site.folder / "story.txt").open("a") as story:
            print(clock(time.monotonic()), text, file=story)

    def pause(self, seconds: float) -> None:
        expect(not self.site.closing.wait(seconds), "the run is over")

    def until(self, what: str, holds: Callable[[], object], within: float = STEP_S) -> None:
        """Asks seldom, since most questions start a process."""
        deadline = time.monotonic() + within
        while not holds():
            if time.monotonic() > deadline:
                self.give_up(what)
            self.pause(POLL_S)

    def give_up(self, what: str) -> NoReturn:
        for slot in self.site.slots:
            self.say(f"{slot.unit.log.name} says: {slot.unit.health()}")
        self.say(f"the last failed call: {next((it for it in reversed(self.callers.calls) if it.failed), None)}")
        status = self.site.run("status")
        self.say(f"status says:\n{status.stdout}{status.stderr}")
        raise Failed(f"waited in vain for {what}")

    def start(self, peers: bool = False, units: int = 3, release: Release | None = None, **settings: str) -> list[Slot]:
        slots = [Slot(STYLES[it % len(STYLES)], release or self.site.release, settings) for it in range(units)]
        self.site.open(slots, peers)
        self.until("the units to start", self.all_ready, RETURN_S)
        self.site.await_balance(sum(len(self.site.applications(it.unit)) for it in slots))
        self.insist(map(self.callers.draft, ACCOUNTS))
        self.callers.begin(self.callers.keep_posting)
        self.background += [self.threads.submit(self.callers.follow, key, self.site.closing) for key in FOLLOWED]
        self.await_traffic()
        self.healthy_at = time.monotonic()
        return slots

    def all_ready(self) -> bool:
        units = [it.unit for it in self.site.slots]
        return self.site.in_rotation() == {it.name for it in units} and all(it.is_ready() for it in units)

    def await_traffic(self, within: float = RETURN_S) -> None:
        since = time.monotonic()
        self.until("each account to be served", lambda: self.callers.served_again(ACCOUNTS, since) < math.inf, within)

    def insist(self, posts: Iterable[Post], within: float = STEP_S) -> None:
        """Sends them side by side, and repeats each until it is acknowledged."""
        waiting = list(posts)

        def all_acknowledged() -> bool:
            waiting[:] = [it.body for it in self.threads.map(self.callers.send, waiting) if it.failed]
            return not waiting

        self.until("posts to be acknowledged", all_acknowledged, within)

    @contextlib.contextmanager
    def no_call_fails(self, slowest_s: float = math.inf) -> Iterator[None]:
        """Judges the steady callers' calls that begin during the block."""
        first = len(self.callers.calls)
        yield
        made = [it for it in self.callers.calls[first:] if it.key in ACCOUNTS]
        self.until("the calls to end", lambda: all(it.ended < math.inf for it in made))
        self.expect_none(f"failed calls, of {len(made)}", [it for it in made if it.failed])
        slowest = max(it.ended - it.began for it in made)
        if slowest_s < math.inf:
            self.expect_within("the slowest took", slowest, slowest_s)
        else:
            self.measured("the slowest took", slowest)

    def expect_count(self, what: str, count: int, most: int) -> None:
        """None at all would mean that the wrong thing was counted."""
        self.note(Finding(what, str(count), f"1 to {most}", 1 <= count <= most))

    def expect_service(self, bound: float, what: str = "service returns after") -> None:
        """From now: all units are ready, and each account and each shard has stored a post. A late return is measured."""
        since, patience = time.monotonic(), bound + RETURN_S / 2
        self.until("all units to be ready", self.all_ready, patience)
        keys = (*ACCOUNTS, *self.site.key_of_each_shard())
        self.insist(map(self.callers.draft, keys), since + patience - time.monotonic())
        self.until("all units to be ready", self.all_ready, since + patience - time.monotonic())
        self.expect_within(what, time.monotonic() - since, bound)

    def expect_work_done(self, due_by: float) -> None:
        """Call it once service has returned. A doubling back-off is at most as long as the failures before it."""
        while self.retries:
            retry = self.site.run("objects", "retry", "job", *self.retries.pop())
            # The defect may have ended before any work was stopped.
            self.say((retry.stdout if "nothing to retry" in retry.stdout else output(retry)).strip())
        since = time.monotonic()
        bound = round(min(since - self.healthy_at, BACK_OFF_S)) + 2 * DELIVERY_S
        try:
            self.until("stored work", lambda: not self.database.work_due_by(due_by), bound + RETURN_S)
        except Failed as failure:
            raise Failed(f"{failure}; still due: {self.database.work_due_by(due_by)}") from None
        logs, followed = self.evidence().logs(), self.callers.followed
        self.until("followers", lambda: all(logs[it][-1] in followed[it][-1] for it in FOLLOWED if logs[it]), bound)
        self.expect_within("stored work and followers catch up after", time.monotonic() - since, bound)
        self.healthy_at = time.monotonic()

    def evidence(self) -> Evidence:
        """Answers are taken before the rows and posts after them, so that callers may go on."""
        answers = self.callers.acknowledged()
        followed = {key: [it[:] for it in lists[:]] for key, lists in self.callers.followed.items()}
        rows = read_rows(self.database.primary)
        return Evidence(dict(self.callers.posts), answers, followed, *rows, self.database.lost)

    def expect_exact_books(self, at_rest: bool) -> None:
        seen = self.evidence()
        faults = {check: found for check, found in judge(seen, at_rest).items() if found}
        for check, found in faults.items():
            self.expect_none(check, found)
        counts = f"{len(seen.acknowledged)} answers and {len(seen.entries)} effects"
        self.expect(f"{counts} agree; failovers lost {len(seen.lost_by_database)}", not faults)
        for thread in self.background:
            if thread.done():
                thread.result()

    def finish(self) -> None:
        self.await_traffic()
        self.callers.stop()
        self.expect_work_done(math.inf)
        self.expect_exact_books(at_rest=True)
        self.expect_none("units that ended wrongly", self.site.bad_exits)
        expect(not self.site.missed, " ".join(self.site.missed))
        self.measured("the run took", time.monotonic() - self.began)

    def keep_records(self) -> None:
        calls = (f"{clock(it.began)} {it.id} {it}" for it in self.callers.calls)
        followed = (it for lists in self.callers.followed.values() for got in lists for it in ("from the start:", *got))
        for name, lines in {"calls": calls, "followed": followed, "lost": sorted(self.database.lost)}.items():
            (self.site.folder / f"{name}.txt").write_text("".join(f"{it}\n" for it in lines))


def clock(monotonic: float) -> str:
    return time.strftime("%H:%M:%S", time.gmtime(time.time() - time.monotonic() + monotonic))


@contextlib.contextmanager
def ledger_trial(
    row: str, folder: str, release: Release, findings: list[Finding], machines: Sequence[str] = MACHINES
) -> Iterator[LedgerTrial]:
    """The block starts the units and causes the faults. The judgement follows it."""
    with Ledger(folder, release, machines) as site, ThreadPoolExecutor(THREADS) as threads:
        trial = LedgerTrial(row, site, threads, findings)
        try:
            yield trial
            trial.finish()
        finally:
            site.closing.set()
            trial.callers.stopped.set()
            trial.keep_records()
