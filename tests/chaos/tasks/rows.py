"""The rows of `make demo NAME=tasks`. The first line of each docstring is the row's title."""

import signal
import time

from chaos.tasks.cluster import AI_SDK, HERE, Client
from chaos.tasks.trial import TasksTrial
from chaos.up.cluster import MACHINES, run_path


def replace(trial: TasksTrial) -> None:
    """All units are replaced in turn. A third of the answers begin before each stop."""
    old = trial.start()
    trial.watch(old)
    trial.keep_signing_up()
    for number, (unit, machine) in enumerate(zip(old, MACHINES[3:], strict=True)):
        trial.site.await_rotation(trial.site.start_new(machine))
        trial.ask(trial.keys[number :: len(old)])
        trial.running_on(unit)
        trial.stop(unit)
    trial.expect_model_calls()


def replace_at_once(trial: TasksTrial) -> None:
    """Three new units start. The old ones all stop while all answers run."""
    old = trial.start()
    trial.watch(old)
    trial.keep_signing_up()
    trial.site.await_rotation(*map(trial.site.start_new, MACHINES[3:]))
    trial.ask(trial.keys)
    trial.running_on(*old)
    trial.stop(*old)
    trial.expect_model_calls()


def killed(trial: TasksTrial) -> None:
    """The leader's unit is killed. Only its answers begin again."""
    trial.watch(trial.start())
    with trial.no_answer_ends():
        trial.ask(trial.keys)
        trial.await_first_words()
        for key in trial.watched:
            trial.browser.await_text(key, ".answer", " ")
        lost = trial.running_on(unit := trial.site.leader())
        since = trial.site.kill(unit.name)
        trial.await_repeats(lost, since)
        for key in trial.watched:
            trial.expect_held_page(key)
    trial.expect_model_calls(twice=lost)
    trial.expect_resumes()
    trial.expect_some("readers that were told of a restart", sum(len(it.attempts) > 1 for it in trial.readers.values()))


def all_killed(trial: TasksTrial) -> None:
    """All units are killed, and others start. The answers end, though nobody calls or follows."""
    units = trial.start()
    with trial.no_answer_ends():
        trial.ask(trial.keys, read=False)
        since = min(trial.site.kill(it.name) for it in units)
    trial.site.await_rotation(*map(trial.site.start_new, MACHINES[3:]))
    trial.await_repeats(trial.keys, since)
    trial.expect_model_calls(twice=trial.keys)


def frozen(trial: TasksTrial) -> None:
    """A unit is frozen until its answers have begun again, and some accounts are deleted. It then stores nothing."""
    trial.watch(units := trial.start())
    unit = next(it for it in units if not it.leads())
    with trial.no_answer_ends():
        trial.ask(trial.keys)
        lost, since = trial.running_on(unit), time.monotonic()
        trial.site.signal_machine(unit.name, signal.SIGSTOP)
    # The rest of each answer waits in the frozen unit's sockets.
    trial.await_repeats(lost, since)
    trial.delete([it for it in lost[::4] if it not in trial.watched])
    trial.site.signal_machine(unit.name, signal.SIGCONT)
    trial.admit([unit])
    trial.expect_model_calls(twice=lost)


def deleted(trial: TasksTrial) -> None:
    """Accounts are deleted in mid-answer, and with an open offer. Other answers are cancelled."""
    trial.start()
    buyers, others = trial.keys[:10], trial.keys[10:]
    trial.ask(buyers, "Buy tea for")
    trial.until("the offers", lambda: trial.site.keys_in("messages WHERE method = 'expire'") == set(buyers))
    with trial.no_answer_ends():
        trial.ask(others)
        trial.await_first_words()
        trial.delete(buyers + others[::3])
        trial.cancel(others[1::3])
    trial.expect_model_calls()


def page(trial: TasksTrial) -> None:
    """In Chromium, streams go silent in mid-answer. Users reload, pay, let an offer expire, cancel, and delete an account."""
    trial.start(accounts=0)
    browser = trial.browser
    trial.keys, trial.watched = ["waits", "pays", "cancels", "deletes"], ["waits", "pays"]
    trial.cancelled, trial.deleted = {"cancels"}, {"deletes"}
    with trial.no_answer_ends():
        for key in trial.keys:
            browser.do("click", key, "Create account")
            browser.do("ask", key, f"Buy <b>tea</b> for 5, says one who {key}")
            browser.await_text(key, ".answer", " ")
        browser.do("silence", "pays")
        browser.do("reload", "pays")
        browser.await_text("pays", ".prompt", "<b>tea</b>")
        for key in trial.keys:
            trial.expect_held_page(key)
        browser.do("click", "cancels", "Cancel")
        browser.await_text("cancels", ".note", "Cancelled")
        browser.do("reload", "cancels")
        trial.expect_held_page("cancels")
        browser.do("click", "deletes", "Delete account")
        browser.await_text("deletes", "button:visible", "Create account")
        trial.expect_none("lines on the deleted account's page", browser.do("read", "deletes", "#log p"))
    browser.do("click", "pays", "Approve")
    browser.await_text("pays", ".note", "Paid")
    trial.say("waiting for the other offer to expire")
    browser.await_text("waits", ".note", "expired")
    payments = [(it["account"], it["price"], it["status"]) for it in trial.site.ask_mock("GET /calls")["payments"]]
    trial.expect("one charge, at the third try", payments == [("pays", 5, it) for it in (503, 503, 200)])
    trial.expect_model_calls()


def ai_sdk(trial: TasksTrial) -> None:
    """The AI SDK's chat client reads 24 answers through a reload, a cancel, a kill and a rollout."""
    site = trial.site
    site.application = run_path(HERE / "ai-sdk/server.py")
    units, client = trial.start("--stop-within", "90s", accounts=24), Client(site, AI_SDK)
    crashed, *stopped = sorted(units, key=lambda it: -len(site.owned_by([it], trial.keys)))

    def chats() -> list[dict]:
        return [client.do("read", key) for key in trial.keys]

    with trial.no_answer_ends():
        for key in trial.keys:
            client.do("ask", key, f"Greet {key}")
        trial.until("each chat to have some text", lambda: all(it["text"] for it in chats()))
        for key in trial.keys[::4]:
            client.do("reload", key)
        trial.cancel(trial.keys[:2])
        lost = trial.running_on(crashed)
        trial.await_repeats(lost, site.kill(crashed.name))
        site.await_rotation(*map(site.start_new, MACHINES[3:5]))
        for unit in stopped:
            unit.signal(signal.SIGTERM)
        trial.until("the new units to have all shards", lambda: set(site.owners()) <= set(MACHINES[3:5]))
    trial.expect_model_calls(twice=lost)
    trial.expect("the stopped units exit with 0", all(it.exit_code() == 0 for it in stopped))
    trial.until("each chat to end", lambda: all(it["end"] for it in chats()))
    wrong = [it for it in chats() if (it["text"], it["end"]) != trial.late_readers[it["id"]].result]
    trial.expect_none(f"chats with a wrong text or end, of {len(trial.keys)}", wrong)
    trial.expect_some("chats that resumed a broken stream", sum(it["resumes"] > 0 for it in chats()))


def short(trial: TasksTrial) -> None:
    """Of 24 answers, one is cancelled and one deleted. One unit stops, and the application of another is killed."""
    # A busy machine may need more than the default time.
    units = trial.start("--stop-within", "90s", accounts=24)
    stopped, crashed, _ = sorted(units, key=lambda it: -len(trial.site.owned_by([it], trial.keys)))
    with trial.no_answer_ends():
        trial.ask(trial.keys)
        trial.await_first_words()
        trial.cancel(trial.keys[:1])
        trial.delete(trial.keys[1:2])
        lost, since = trial.running_on(crashed), time.monotonic()
        crashed.application().kill()
        trial.await_repeats(lost, since)
        trial.running_on(stopped)
        stopped.signal(signal.SIGTERM)
        trial.until(f"{stopped.name} to hand its shards over", lambda: stopped.name not in trial.site.owners())
    trial.expect_model_calls(twice=lost)
    trial.expect(f"{stopped.name} exits with 0", stopped.exit_code() == 0)


ALL = (replace, replace_at_once, killed, all_killed, frozen, deleted, page, ai_sdk)
