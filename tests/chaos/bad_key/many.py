"""The rows in which twenty keys of one method stop their processes, and their callers keep trying."""

import contextlib
import random
import time
from concurrent.futures import Future, ThreadPoolExecutor

from chaos.bad_key.trial import Trial
from testbed.rows import Finding
from testbed.workloads.bad_key import ask

BAD_KEYS = [f"culprit-{number}" for number in range(20)]
CALLS_PER_S = 5
# A call is served if its first try succeeds within this time.
SERVED_WITHIN_S = 5
# The judged time is long enough for the first holds to end.
JUDGED_FROM_S = 120
JUDGED_UNTIL_S = 330
MIN_SHARE = 0.9
SHOWN_EVERY_S = 15


def call_other_keys(trial: Trial) -> list[bool]:
    """Calls at a steady rate, whatever the answers. Returns whether each call was served."""

    def is_served() -> bool:
        request = f"POST /rooms/{random.choice(trial.keys)}/method/good"
        answer = ask(trial.any_address(), request, SERVED_WITHIN_S)
        return answer is not None and answer.status == 200

    began = time.monotonic()
    calls: list[Future[bool]] = []
    with ThreadPoolExecutor(2 * CALLS_PER_S * SERVED_WITHIN_S) as callers:
        for number in range(JUDGED_UNTIL_S * CALLS_PER_S):
            time.sleep(max(0, began + number / CALLS_PER_S - time.monotonic()))
            calls.append(callers.submit(is_served))
    return [call.result() for call in calls]


def share(served: list[bool], from_s: int, until_s: int) -> float:
    part = served[from_s * CALLS_PER_S : until_s * CALLS_PER_S]
    return sum(part) / len(part)


def serve_the_others(trial: Trial, fault: str) -> None:
    trial.start(3)
    with contextlib.ExitStack() as callers:
        for key in BAD_KEYS:
            callers.enter_context(trial.repeating("method", key, fault))
        served = call_other_keys(trial)
        held = trial.stored_holds()

    judge = trial.judge
    shares = (share(served, at, at + SHOWN_EVERY_S) for at in range(0, JUDGED_UNTIL_S, SHOWN_EVERY_S))
    judge.say(f"percent served in each {SHOWN_EVERY_S} s: {' '.join(f'{100 * it:.0f}' for it in shares)}")
    judge.say(f"{trial.count('fault')} processes were stopped, and {len(held)} keys are held")

    judged = share(served, JUDGED_FROM_S, JUDGED_UNTIL_S)
    judge.note(Finding("other calls served from two minutes on", f"{judged:.1%}", "at least 90%", judged >= MIN_SHARE))

    struck = {it["key"] for it in trial.strikes()}
    judge.expect_none("bad keys without a strike", sorted(set(BAD_KEYS) - struck))
    judge.expect_none("other keys with a strike", sorted(struck - set(BAD_KEYS)))


def twenty_hang(trial: Trial) -> None:
    """A method sleeps for ever under twenty keys."""
    serve_the_others(trial, "hang")


def twenty_loop(trial: Trial) -> None:
    """A method loops under twenty keys."""
    serve_the_others(trial, "loop")


def twenty_crash(trial: Trial) -> None:
    """A method ends its process under twenty keys."""
    serve_the_others(trial, "crash")
