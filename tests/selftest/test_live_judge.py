"""The judge of `make trial NAME=live` finds what it must."""

import pytest

from testbed.workloads import live_boards
from testbed.workloads.live_boards import View, Visit
from testbed.workloads.live_rooms import Entry, Instance, late_saves, unstored

FORMER = Instance.parse("u0@1000+0")
SUCCESSOR = Instance.parse("u1@2000+1")
FIRST, LATE, NEXT = Entry("a", FORMER), Entry("b", FORMER), Entry("b", SUCCESSOR)


def test_an_entry_is_stored_only_at_its_number_and_by_its_instance():
    assert unstored([(1, FIRST), (2, NEXT)], [FIRST, NEXT]) == []
    for wrong in [(2, LATE), (1, NEXT), (3, NEXT)]:
        assert unstored([wrong], [FIRST, NEXT]) == [wrong]


def test_a_save_after_the_successors_load_is_found_whether_the_successor_was_heard_or_has_saved():
    assert late_saves([FORMER, SUCCESSOR], [FIRST, NEXT]) == []
    assert late_saves([SUCCESSOR], [FIRST, LATE]) == [(LATE, SUCCESSOR)]
    assert late_saves([], [FIRST, LATE, NEXT]) == [(LATE, SUCCESSOR)]


def test_a_late_save_is_found_if_both_instances_have_loaded_the_same_entries():
    successor = Instance.parse("u1@2000+0")
    assert late_saves([successor], [FIRST]) == [(FIRST, successor)]


def view(*, acknowledged: str, known: str, stored: str) -> View:
    """Each letter is a value."""
    return View(frozenset(acknowledged), frozenset(known), frozenset(stored))


CURRENT = view(acknowledged="a", known="ab", stored="abc")
STALE = view(acknowledged="ab", known="a", stored="ab")
EARLY = view(acknowledged="a", known="ab", stored="a")


def failed_checks(visit: Visit) -> list[str]:
    return [what for what, found in live_boards.violations([visit]).items() if found]


@pytest.mark.parametrize(
    "visit",
    [
        Visit("reader", messages=[{"added": "b"}], snapshot=CURRENT, answers=[CURRENT], last=CURRENT, code=1012),
        Visit("author", deserved_code=4422, code=4422),
        Visit("author whose shard moves", deserved_code=4422, code=1012),
        Visit("guest", is_refused=True, messages=[{"refused": True}], deserved_code=4403, code=4403),
    ],
    ids=lambda visit: visit.user,
)
def test_a_visit_within_the_rules_fails_no_check(visit):
    assert failed_checks(visit) == []


@pytest.mark.parametrize(
    ("visit", "check"),
    [
        (Visit("stale snapshot", snapshot=STALE, answers=[CURRENT]), live_boards.STALE_SNAPSHOT),
        (Visit("stale for a while", snapshot=CURRENT, answers=[STALE, CURRENT]), live_boards.STALE_CLIENT),
        (Visit("early snapshot", snapshot=EARLY, last=CURRENT), live_boards.UNSTORED),
        (Visit("early edit", answers=[EARLY], last=CURRENT), live_boards.UNSTORED),
        (Visit("lost edit", last=EARLY), live_boards.UNSTORED),
        (Visit("listener", is_refused=True, messages=[{"added": "a"}, {"refused": True}]), live_boards.OVERHEARD),
        (Visit("unanswered", is_deaf=True), live_boards.DEAF),
        (Visit("reader sent away", code=4422), live_boards.BLAMED),
        (Visit("failure taken for absence", deserved_code=1011, code=4404), live_boards.BLAMED),
    ],
    ids=lambda it: it.user if isinstance(it, Visit) else "",
)
def test_a_visit_that_breaks_one_rule_fails_that_check(visit, check):
    assert failed_checks(visit) == [check]
