"""Compares the bank's rows and ledgers with each other, and with what its callers and followers noted."""

import collections
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

OPENING_BALANCE = 1000
ACCOUNTS = [f"account-{number}" for number in range(1000)]

Item = TypeVar("Item")


class State(NamedTuple):
    balance: int = OPENING_BALANCE
    last: int = 0


class Entry(NamedTuple):
    """Money that left is negative. `transfer` is the number of the entry in the sender's ledger."""

    other: str
    amount: int
    transfer: int


class Transfer(NamedTuple):
    source: str
    target: str
    amount: int
    number: int


@dataclass(frozen=True)
class Read:
    account: str
    state: State
    began: float
    ended: float


@dataclass
class Follower:
    """`breaks` has the times at which a stream ended that had brought entries."""

    executor: str
    account: str
    entries: list[Entry] = field(default_factory=list)
    breaks: list[float] = field(default_factory=list)


class Restart(NamedTuple):
    executor: str
    began: float
    ended: float


@dataclass
class Stored:
    """What SQL shows. A ledger has its entries by number."""

    rows: dict[str, State]
    ledgers: dict[str, dict[int, Entry]]

    def row(self, account: str) -> State:
        return self.rows.get(account, State())

    def ledger(self, account: str) -> list[Entry]:
        return [entry for _, entry in sorted(self.ledgers.get(account, {}).items())]


@dataclass
class Notes:
    """`transfers` has those that were accepted, each with the time when its caller learnt that."""

    transfers: list[tuple[Transfer, float]] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    followers: list[Follower] = field(default_factory=list)
    restarts: list[Restart] = field(default_factory=list)


def differences(expected: Sequence[Item], found: Sequence[Item]) -> Iterator[str]:
    wanted, got = collections.Counter(expected), collections.Counter(found)
    yield from (f"missing: {it}" for it in wanted - got)
    yield from (f"{'doubled' if it in wanted else 'made up'}: {it}" for it in got - wanted)
    if wanted == got and expected != found:
        yield f"out of order: {next(b for a, b in zip(expected, found, strict=True) if a != b)}"


def withdrawals(stored: Stored) -> list[Transfer]:
    entries = ((account, it) for account in stored.ledgers for it in stored.ledger(account))
    return [Transfer(account, it.other, -it.amount, it.transfer) for account, it in entries if it.amount < 0]


def deposits(stored: Stored) -> list[Transfer]:
    entries = ((account, it) for account in stored.ledgers for it in stored.ledger(account))
    return [Transfer(it.other, account, it.amount, it.transfer) for account, it in entries if it.amount >= 0]


def states(ledger: list[Entry]) -> list[State]:
    """Every state that an account has had."""
    balances = itertools.accumulate((it.amount for it in ledger), initial=OPENING_BALANCE)
    return [State(balance, last) for last, balance in enumerate(balances)]


def check_rows(stored: Stored) -> Iterator[str]:
    if (total := sum(stored.row(it).balance for it in ACCOUNTS)) != OPENING_BALANCE * len(ACCOUNTS):
        yield f"the total is {total}"
    for account in ACCOUNTS:
        history = states(stored.ledger(account))
        if sorted(stored.ledgers.get(account, {})) != list(range(1, len(history))):
            yield f"{account}: its ledger's numbers have a gap"
        if stored.row(account) != history[-1]:
            yield f"{account}: its row is {stored.row(account)}, but its ledger makes {history[-1]}"
        if min(it.balance for it in history) < 0:
            yield f"{account}: it was overdrawn"


def check_calls(stored: Stored, notes: Notes) -> Iterator[str]:
    acknowledged = sorted(transfer for transfer, _ in notes.transfers)
    yield from (f"a withdrawal is {it}" for it in differences(acknowledged, sorted(withdrawals(stored))))


def check_messages(stored: Stored) -> Iterator[str]:
    # The sort is stable, so each pair keeps the order of its ledgers.
    sent, received = (sorted(side(stored), key=lambda it: (it.source, it.target)) for side in (withdrawals, deposits))
    yield from (f"a message is {it}" for it in differences(sent, received))


def check_reads(stored: Stored, notes: Notes) -> Iterator[str]:
    """A read must have everything that any caller knew before it began."""
    facts = [(ended, it.source, it.number) for it, ended in notes.transfers]
    facts = sorted(facts + [(it.ended, it.account, it.state.last) for it in notes.reads], reverse=True)
    known: collections.Counter[str] = collections.Counter()
    real = {account: set(states(stored.ledger(account))) for account in ACCOUNTS}
    for read in sorted(notes.reads, key=lambda it: it.began):
        while facts and facts[-1][0] < read.began:
            _, account, last = facts.pop()
            known[account] = max(known[account], last)
        if read.state.last < known[read.account]:
            yield f"{read.account}: a read went back in time, from entry {known[read.account]} to {read.state.last}"
        if read.state not in real[read.account]:
            yield f"{read.account}: a read showed a state that never was: {read.state}"


def check_followers(stored: Stored, notes: Notes) -> Iterator[str]:
    for follower in notes.followers:
        name = f"the follower of {follower.account} at {follower.executor}"
        for difference in differences(stored.ledger(follower.account), follower.entries):
            yield f"{name}: an entry is {difference}"
        # One restart may end several streams. A stopping executor ends its followers just before its server closes the
        # port. A follower that connects again in between gets the entries that are there, and is ended once more.
        restarts = [it for it in notes.restarts if it.executor == follower.executor]
        if not all(any(it.began <= time <= it.ended for it in restarts) for time in follower.breaks):
            yield f"{name}: its stream ended without a restart"


def violations(stored: Stored, notes: Notes) -> Iterator[str]:
    """Call it when every transfer is answered, no message waits, and the followers have had time to catch up."""
    yield from check_rows(stored)
    yield from check_calls(stored, notes)
    yield from check_messages(stored)
    yield from check_reads(stored, notes)
    yield from check_followers(stored, notes)
