"""The judge of `make demo NAME=bank` finds what it promises to find."""

import pytest

from testbed.workloads.bank_judge import (
    ACCOUNTS,
    Entry,
    Follower,
    Notes,
    Read,
    Restart,
    State,
    Stored,
    Transfer,
    states,
    violations,
)

A, B, C = ACCOUNTS[:3]
# A sends 5 and then 7 to B. Its callers learn that at the times 1 and 2.
TRANSFERS = [(Transfer(A, B, amount=5, number=1), 1.0), (Transfer(A, B, amount=7, number=2), 2.0)]
SENT = [Entry(B, -5, 1), Entry(B, -7, 2)]
FIRST, SECOND = RECEIVED = [Entry(A, 5, 1), Entry(A, 7, 2)]


def bank(ledgers=None):
    """Its rows agree with its ledgers."""
    ledgers = {A: SENT, B: RECEIVED} | (ledgers or {})
    rows = {account: states(ledger)[-1] for account, ledger in ledgers.items()}
    return Stored(rows, {account: dict(enumerate(ledger, 1)) for account, ledger in ledgers.items()})


def found(stored=None, transfers=TRANSFERS, reads=(), followers=()):
    notes = Notes(transfers, list(reads), list(followers), [Restart("node", 1, 2), Restart("rust", 3, 4)])
    return "\n".join(violations(stored or bank(), notes))


def test_reads_that_overlap_a_change_may_miss_it():
    assert not found(reads=[Read(A, State(), 0, 2), Read(B, State(1005, 1), 2, 4), Read(B, State(), 3, 5)])


def test_messages_of_different_pairs_may_overtake_each_other():
    stored = bank({C: [Entry(B, -1, 1), Entry(C, -2, 2), Entry(C, 2, 2)], B: [FIRST, Entry(C, 1, 1), SECOND]})
    assert not found(stored, [*TRANSFERS, (Transfer(C, B, 1, 1), 0), (Transfer(C, C, 2, 2), 0)])


def test_a_follower_may_connect_again_after_a_restart():
    assert not found(followers=[Follower("node", B, RECEIVED, breaks=[1.5])])


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        ({B: State(1013, 2)}, "the total is 1000001"),
        ({A: State(987, 2), B: State(1013, 2)}, "but its ledger makes"),
        ({A: State(988, 1)}, "but its ledger makes"),
    ],
)
def test_a_wrong_row_is_found(rows, expected):
    stored = bank()
    stored.rows |= rows
    assert expected in found(stored)


def test_m6_a_gap_in_a_ledger_is_found():
    stored = bank()
    stored.ledgers[B] = {1: FIRST, 3: SECOND}
    assert "have a gap" in found(stored)


def test_an_overdraft_is_found():
    stored = bank({A: [Entry(B, -1001, 1)], B: [Entry(A, 1001, 1)]})
    assert "overdrawn" in found(stored, [(Transfer(A, B, 1001, 1), 1)])


def test_m2_an_acknowledged_transfer_that_was_lost_is_found():
    assert "a withdrawal is missing" in found(bank({A: SENT[:1], B: [FIRST]}))


def test_m2_a_transfer_that_ran_twice_is_found():
    stored = bank({A: [*SENT, Entry(B, -7, 3)], B: [*RECEIVED, Entry(A, 7, 3)]})
    assert "a withdrawal is made up" in found(stored)


WRONG = [
    ([FIRST], "missing"),
    ([SECOND], "missing"),
    ([FIRST, FIRST, SECOND], "doubled"),
    ([SECOND, FIRST], "out of order"),
    ([FIRST, SECOND, Entry(A, 7, 3)], "made up"),
]


@pytest.mark.parametrize(("entries", "expected"), WRONG)
def test_m8_a_message_that_did_not_take_effect_once_and_in_order_is_found(entries, expected):
    assert f"a message is {expected}" in found(bank({B: entries}))


def test_m8_a_message_that_reached_another_account_is_found():
    assert "a message is missing" in found(bank({B: [FIRST], C: [SECOND]}))


@pytest.mark.parametrize(("entries", "expected"), WRONG)
def test_m7_a_follower_that_did_not_see_each_entry_once_and_in_order_is_found(entries, expected):
    assert f"an entry is {expected}" in found(followers=[Follower("node", B, entries)])


@pytest.mark.parametrize("time", [0, 3.5])
def test_m7_a_stream_that_ended_without_a_restart_of_its_own_executor_is_found(time):
    assert "without a restart" in found(followers=[Follower("node", B, RECEIVED, breaks=[1.5, time])])


@pytest.mark.parametrize(
    ("reads", "expected"),
    [
        ([Read(A, State(995, 1), 3, 4)], "back in time"),
        ([Read(B, State(1005, 1), 2, 3), Read(B, State(), 4, 5)], "back in time"),
        ([Read(A, State(993, 1), 0, 1)], "never was"),
        ([Read(A, State(988, 3), 0, 1)], "never was"),
    ],
)
def test_a_wrong_read_is_found(reads, expected):
    assert expected in found(reads=reads)
