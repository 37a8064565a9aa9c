"""Each account is one conversation. Methods decide, and tasks do the slow work outside.

Only `sign_up` creates an account, so no late request brings a deleted one back.
"""

from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

from leasehold import Kind, Rejected, Task, TaskFailure, Turn

from . import provider
from .provider import Answer

APPROVAL_TIME = timedelta(minutes=1)
# The model sees the prompts and answers among this many of the last events.
CONTEXT = 30

Status = Literal["new", "idle", "answering", "offering", "paying"]


@dataclass
class Account:
    status: Status = "new"
    offer: int = 0  # The number of the last offer's event.
    price: int = 0


@dataclass
class Event:
    """What the page shows, and the account's status from then on."""

    type: str
    text: str
    status: Status


conversations = Kind("conversation", initial=Account)


def publish(account: Turn[Account], event: Event) -> int:
    account.state.status = event.status
    return account.log("events", Event).append(event)


@conversations.method
def sign_up(account: Turn[Account]) -> None:
    if account.state.status == "new":
        publish(account, Event("opened", "", "idle"))


@conversations.method(must_exist=True)
async def ask(account: Turn[Account], prompt: str) -> str:
    if account.state.status != "idle":
        raise Rejected(f"the agent is still {account.state.status}", code="BUSY")
    publish(account, Event("prompt", prompt, "answering"))
    newest = await account.log("events", Event).page(reverse=True, limit=CONTEXT)
    context = [f"{it.type}: {it.text}" for _, it in reversed(newest) if it.type in ("prompt", "answer")]
    task_id = think.start(account, context, name="answer")
    publish(account, Event("thinking", task_id, "answering"))
    return task_id


@conversations.method
def answered(account: Turn[Account], answer: Answer) -> None:
    publish(account, Event("answer", answer.text, "idle"))  # The output stays only for an hour.
    if answer.price is not None:
        account.state.price = answer.price
        account.state.offer = publish(account, Event("offer", str(answer.price), "offering"))
        account.send(expire, account.key, after=APPROVAL_TIME, name="offer")


@conversations.method
def gave_up(account: Turn[Account], failure: TaskFailure) -> None:
    """Only a rejection is written for the user. Other errors may name our servers."""
    reason = failure.message if failure.code else f"the provider did not complete the {failure.name}"
    publish(account, Event("failed", reason, "idle"))


@conversations.task(tries=3, timeout=300, output=str, then=answered, on_failure=gave_up)
async def think(task: Task, context: list[str]) -> Answer:
    return await provider.answer(context, task.id, on_text=task.emit)


@conversations.method(must_exist=True)
def cancel(account: Turn[Account]) -> None:
    """Stops the answer, or declines the offer."""
    if account.state.status not in ("answering", "offering"):
        raise Rejected("there is no answer or offer to cancel", code="TOO_LATE")
    account.cancel("answer")
    account.cancel("offer")
    publish(account, Event("cancelled", "", "idle"))


@conversations.method
def expire(account: Turn[Account]) -> None:
    publish(account, Event("expired", "", "idle"))


@conversations.method(must_exist=True)
def approve(account: Turn[Account], offer: int) -> None:
    if (account.state.status, account.state.offer) != ("offering", offer):
        raise Rejected("this offer is not open", code="TOO_LATE")
    account.cancel("offer")
    pay.start(account, account.state.price, name="payment")
    publish(account, Event("approved", "", "paying"))


@conversations.method
def paid(account: Turn[Account], receipt: str) -> None:
    publish(account, Event("paid", receipt, "idle"))


@conversations.task(tries=8, timeout=30, then=paid, on_failure=gave_up)
async def pay(task: Task, price: int) -> str:
    """Every attempt has the same id, so the provider charges once."""
    return await provider.charge(task.key, price, task.id)


@conversations.method(must_exist=True)
def delete(account: Turn[Account]) -> None:
    """Its log, its timer and its running answer go with it. Stopping a payment would not take the charge back."""
    if account.state.status == "paying":
        raise Rejected("the agent is still paying", code="BUSY")
    account.delete()
