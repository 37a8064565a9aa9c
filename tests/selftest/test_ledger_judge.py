"""The judge of `make trial NAME=soak` finds each planted fault, and excuses only what the database itself has lost."""

import pytest

from testbed.workloads.ledger_judge import POST, Entry, Evidence, Post, checksum, judge

POSTS = {
    "a": Post("a", "ann", "receive", ("bob",)),
    "b": Post("b", "ann", "receive", ("bob",)),
    "c": Post("c", "ann", "receive", ("bob",), due_ms=100),
    "d": Post("d", "ann", "receive", ("bob",)),
}


def log(key: str, ids: str) -> list[Entry]:
    return [Entry(key, number, it, POST if key == "ann" else "receive", 100) for number, it in enumerate(ids, 1)]


def found(ann: str = "abc", bob: str = "abc", at_rest: bool = True, **others: object) -> set[str]:
    """Each letter is an entry. Ann's posts a, b and c were acknowledged, and d got no answer."""
    fields = {
        "posts": POSTS,
        "acknowledged": [("a", 1), ("b", 2), ("c", 3)],
        "followed": {"ann": [log("ann", ann)]},
        "entries": log("ann", ann) + log("bob", bob),
        "checksums": {"ann": checksum(list(ann)), "bob": checksum(list(bob))},
    }
    return {check for check, faults in judge(Evidence(**fields | others), at_rest).items() if faults}


@pytest.mark.parametrize(("ann", "bob"), [("abc", "abc"), ("abcd", "abcd"), ("abc", "cab")])
def test_a_post_without_an_answer_may_be_stored_or_not_and_a_timer_has_no_order(ann: str, bob: str) -> None:
    assert found(ann, bob) == set()


@pytest.mark.parametrize(
    ("planted", "check"),
    [
        ({"ann": "ab", "bob": "ab"}, "lost posts"),
        ({"acknowledged": [("a", 1), ("a", 4)]}, "lost posts"),
        ({"ann": "abcc"}, "doubled effects"),
        ({"bob": "aabc"}, "doubled effects"),
        ({"bob": "ac"}, "missing effects"),
        ({"ann": "abcd"}, "missing effects"),
        ({"bob": "abcd"}, "effects without a post"),
        ({"ann": "abce"}, "effects without a post"),
        ({"bob": "bac"}, "messages out of order"),
        ({"posts": POSTS | {"c": POSTS["c"]._replace(due_ms=101)}}, "early timers"),
        ({"checksums": {"ann": checksum([*"adc"]), "bob": checksum([*"abc"])}}, "states that differ from their logs"),
        ({"followed": {"ann": [log("ann", "ab")]}}, "followers behind"),
    ],
)
def test_a_planted_fault_is_found(planted: dict[str, object], check: str) -> None:
    assert found(**planted) == {check}


@pytest.mark.parametrize(
    "lists",
    [[log("ann", "abc")[::2]], [log("ann", "a") + log("ann", "abc")], [log("ann", "abd")], [log("ann", "ab"), []]],
    ids=["skipped", "repeated", "never stored", "cursor wrongly lost"],
)
def test_a_misled_follower_is_found(lists: list[list[Entry]]) -> None:
    assert found(at_rest=False, followed={"ann": lists}) == {"misled followers"}


@pytest.mark.parametrize(
    ("story", "checks"),
    [
        ("1 began, 1 ended, 2 began, 10 began, 10 ended, task", set()),
        ("1 began, 2 began, 1 ended, 2 ended, task", {"attempts out of turn"}),
        ("1 began, 1 ended, 2 began, task", {"attempts out of turn"}),
        ("1 began, 1 ended, task, 2 began", {"attempts out of turn"}),
        ("1 began, 1 began, 1 ended, task", {"doubled effects"}),
        ("1 began, 1 ended", {"missing effects"}),
    ],
)
def test_only_the_current_attempt_may_write_and_a_task_ends_once(story: str, checks: set[str]) -> None:
    causes = [it if it == "task" else f"attempt {it}" for it in story.split(", ")]
    entries = log("ann", "a") + [Entry("bob", number, "a", it, 100) for number, it in enumerate(causes, 1)]
    posts = {"a": POSTS["a"]._replace(method="task")}
    assert found("a", "a" * len(causes), posts=posts, acknowledged=[], entries=entries) == checks


def test_work_under_way_is_no_fault() -> None:
    assert found(bob="a", at_rest=False, followed={"ann": [[]]}) == set()


def test_only_what_the_database_has_lost_is_excused() -> None:
    _, b, c = log("ann", "abc")
    assert found("a", "a", lost_by_database={b, c}) == set()
    assert found("a", "a", lost_by_database={b}) == {"lost posts"}
    assert found(bob="ab", lost_by_database={log("bob", "abc")[-1]}) == {"missing effects"}


def test_a_follower_must_be_told_of_an_entry_that_the_database_has_lost() -> None:
    lost = {"at_rest": False, "lost_by_database": {log("ann", "ad")[-1]}}
    assert found(followed={"ann": [log("ann", "ad"), log("ann", "abc")]}, **lost) == set()
    assert found(followed={"ann": [log("ann", "adc")]}, **lost) == {"misled followers"}
