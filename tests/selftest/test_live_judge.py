"""The judge of `make test-live` finds what it must."""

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
