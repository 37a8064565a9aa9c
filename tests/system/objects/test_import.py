"""`shard-manager objects import` (X8). The owners' side is tested in each language."""

import json

import pytest

from system.objects.cluster import HOUR_MS, MIB, Cluster, Row, note, now_ms, timer
from system.objects.tables import assign, boot_with_tables, emails
from system.objects.test_operators import FAILED, FINE, USAGE, begin
from system.objects.transfer import export, import_lines, logged, room, save, transfer
from testbed.commands import attempt, output
from testbed.paths import BIN
from testbed.transfers import agree, await_question, counts, text_of, time_text
from testbed.waiting import wait_for

in_python = pytest.mark.only("python")
REPLACE = ("--replace", "--yes", "--json")


def test_x8_a_replaced_object_tells_its_followers_and_no_version_or_number_goes_back(shared: Cluster) -> None:
    app, key = shared.owner, shared.key()
    for value in "abc":
        app.run(key, ["add", 1], note(value), ["put", "map", "items", value, 1])
    app.run(key, timer(key, ["add", 100], after=HOUR_MS, name="old"), ["alarm", now_ms() + HOUR_MS])
    watcher, follower = shared.spare.follow(key), shared.spare.follow(key, log="log")
    assert (watcher.line(), len(follower.take(3))) == ({"n": 3}, 3)

    assert counts(import_lines(shared, [room(key, 7), logged(key, 1, "restored")], *REPLACE)) == {"replaced": 1}
    assert (watcher.line(), follower.line()) == ({"n": 7}, {"error": "OBJECT_DELETED"})
    assert (shared.room(key), shared.entries(key, "items")) == (Row(7, 5), [])
    assert app.run(key, ["add", 1], note("next")) == [8, 4]
    assert shared.spare.follow(key, log="log").take(2) == [(1, "restored"), (4, "next")]
    assert [it for it in export(shared, "--kind", "room", "--key", key) if "timer" in it] == []


def test_x8_derived_rows_follow_and_a_constraint_refuses_only_its_object(fresh: Cluster) -> None:
    app = boot_with_tables(fresh)
    assign(app, "ann", email="ann@old", tags={"a": 1})
    assign(app, "bob", email="taken")
    addresses = {"ann": "ann@new", "eve": "taken", "joe": "joe@new"}
    lines = [{"kind": "person", "key": key, "state": {"n": 1, "email": it}} for key, it in addresses.items()]

    ended = import_lines(fresh, lines, *REPLACE)
    assert (ended.returncode, counts(ended)) == (FAILED, {"created": 1, "replaced": 1, "refused": 1})
    assert "refused person eve" in ended.stderr and "one_email" in ended.stderr
    assert (emails(fresh), fresh.sql("SELECT * FROM tags")) == ({"ann": "ann@new", "bob": "taken", "joe": "joe@new"}, [])


@in_python
def test_x8_an_imported_alarm_timer_and_task_run_unless_due_work_is_left_out(shared: Cluster) -> None:
    def lines(key: str) -> list[dict[str, object]]:
        names, past = {"kind": "room", "key": key}, time_text(1000)
        due = {"timer": "run", "at": past, "args": [[note("timer")]]}
        task = {"task": "talker", "name": key, "at": past, "args": [key], "keep_output_ms": HOUR_MS}
        later = {"timer": "add", "at": time_text(now_ms() + HOUR_MS), "args": [1]}
        return [room(key, alarm=past), *(names | it for it in (due, task, later))]

    quiet, busy = shared.key(), shared.key()
    ended = import_lines(shared, lines(quiet), "--without-due-work", "--json")
    assert counts(ended) == {"created": 1, "left_out": 2}
    assert f"the task talker named {quiet}" in ended.stderr and "the timer run, due at 1970-" in ended.stderr

    output(import_lines(shared, lines(busy)))
    wait_for("all its work", lambda: set(shared.notes(busy)) == {"alarm", "timer", "begun 1", "ended 1", "result 1"})
    assert "begun 1" in str(shared.spare.follow(busy, output=busy).take(2))
    wait_for("the alarm", lambda: shared.notes(quiet) == ["alarm"])
    assert shared.waiting(quiet) == 1


@in_python
def test_x8_an_object_is_replaced_only_when_told_to_and_after_a_yes(shared: Cluster) -> None:
    same, other, new = shared.key(), shared.key(), shared.key()
    output(import_lines(shared, [room(same), room(other)]))
    file = save(shared, text_of([room(same), room(other, 2), room(new)]))

    assert counts(transfer(shared, "import", file, "--replace", "--dry-run", "--json"))["replaced"] == 1
    for answer in ("", "no\n"):
        ended = transfer(shared, "import", file, "--replace", answer=answer)
        assert (ended.returncode, f"replace room {other}: it differs in state" in ended.stderr) == (FAILED, True)
    assert transfer(shared, "import", "-", "--replace", answer=file.read_text()).returncode == USAGE
    assert (shared.room(other), shared.room(new)) == (Row(1, 1), None)

    ended = transfer(shared, "import", "-", "--json", answer=file.read_text())
    assert (ended.returncode, counts(ended)) == (FAILED, {"created": 1, "unchanged": 1, "skipped": 1})
    ended = transfer(shared, "import", file, "--replace", "--json", answer="yes\n")
    assert (ended.returncode, counts(ended)) == (FINE, {"replaced": 1, "unchanged": 2})
    assert (shared.room(same), shared.room(other)) == (Row(1, 1), Row(2, 2))


@in_python
def test_x8_an_object_that_changes_after_the_preview_is_skipped_and_named(shared: Cluster) -> None:
    app = shared.owner
    edited, timed, deleted, created, untouched = keys = [shared.key() for _ in range(5)]
    for key in (edited, timed, deleted, untouched):
        app.run(key, ["add", 1])
    operator = begin(shared, "import", save(shared, text_of(room(key, 9) for key in keys)), "--replace")
    await_question(operator)

    app.run(edited, note("good"))
    app.run(timed, timer(timed, ["add", 1], after=HOUR_MS))
    app.run(deleted, ["delete"])
    app.run(created, ["add", 1])
    assert agree(operator) == FAILED
    assert all(f"skipped room {key}: it has changed" in operator.log.read_text() for key in keys[:4])
    assert [(row := shared.room(key)) and row.n for key in keys] == [1, 1, None, 1, 9]


@in_python
def test_x8_a_turn_that_commits_while_the_import_waits_for_the_key_wins(shared: Cluster) -> None:
    key = shared.key()
    shared.owner.run(key, ["add", 1])
    with shared.holding(key):
        turn = shared.owner.send("open", key, steps=[["add", 1], ["hold", key]])
        shared.owner.logs("begun", key)
        operator = begin(shared, "import", save(shared, text_of([room(key, 9)])), *REPLACE)
        shared.owner.reports("waiting_turns", 1)

    assert (turn.getresponse().status, operator.exit_code(), shared.room(key)) == (200, FAILED, Row(2, 2))


def test_x8_an_object_that_is_created_after_the_preview_is_served_as_it_is(shared: Cluster) -> None:
    key = shared.key()
    file = save(shared, text_of([{"kind": "counter", "key": key, "state": {"n": 9}}]))
    operator = begin(shared, "import", file, "--replace", "--unchecked")
    await_question(operator)

    shared.owner.change(key, add=1)
    assert agree(operator) == FAILED
    assert f"skipped counter {key}: it has changed" in operator.log.read_text()
    assert (shared.owner.n(key), shared.row(key)) == (1, Row(1, 1))


@in_python
def test_x8_the_largest_state_and_entries_and_many_timers_arrive_whole(shared: Cluster) -> None:
    key, at = shared.key(), time_text(now_ms() + HOUR_MS)
    # Quotes grow most on their way to the owner.
    state = {"n": 1, "text": '"' * (2 * MIB - 20)}
    timers = [{"kind": "room", "key": key, "timer": "add", "at": at, "args": [it]} for it in range(3000)]
    entries = [logged(key, number, '"' * (MIB // 2 - 1)) for number in range(1, 7)]
    output(import_lines(shared, [room(key) | {"state": state}, *timers, *entries]))

    head, *rest = export(shared, "--kind", "room", "--key", key)
    assert head["state"] == state
    assert sorted(rest[:3000], key=lambda it: it["args"]) == timers
    assert rest[3000:] == entries
    assert shared.sql("SELECT count(*) FROM stored_entries WHERE name = '#import'") == [(0,)]


@in_python
def test_x8_a_file_as_people_save_it_is_read_right(shared: Cluster) -> None:
    keys = [shared.key() for _ in range(3)]
    first, second, third = (json.dumps(room(key, alarm=None, version=None)) for key in keys)
    joined = f"\ufeff{first}\r\n\r\n  {second} \t\n\ufeff{third}"
    assert counts(transfer(shared, "import", save(shared, joined), "--json")) == {"created": 3}


@in_python
@pytest.mark.only("sqlite")
def test_x8_an_empty_store_an_empty_file_and_a_selection_of_nothing_are_refused(shared: Cluster) -> None:
    key = shared.key()
    file = save(shared, text_of([room(key)]))
    for words in ([save(shared, "")], [file, "--kind", "rooms"], [file, "--kind", "room", "--key", key, "--key", "other"]):
        assert transfer(shared, "import", *words).returncode == FAILED, words

    words = ("objects", "import", file, "--store", "", "--name", "leasehold", "--manager", shared.manager_grpc)
    ended = attempt("env", f"DATABASE_URL={shared.store}", BIN / "shard-manager", *words)
    assert (ended.returncode, shared.room(key)) == (USAGE, None)


BAD = room("bad")
BAD_LINES = {
    "expected one whole JSON object on each line; it ends too early": b'{"kind": "room", "key": "bad", "sta',
    "expected one whole JSON object on each line; see column": b"kind,key,state",
    "it is not UTF-8; save the file as UTF-8": '{"kind": "room", "key": "é", "state": 1}'.encode("cp1252"),
    "it is not UTF-8": json.dumps(BAD).encode("utf-16"),
    "key: expected a string": BAD | {"key": 7},
    "key: it has 0 bytes": BAD | {"key": ""},
    "kind: it is missing": {"key": "bad", "state": 1},
    "expected one of the fields state": {"kind": "room", "key": "bad", "State": 1},
    '"alarms": such a line has no such field': BAD | {"alarms": None},
    "alarm: expected a time with its zone": BAD | {"alarm": "2027-01-31 09:00:00"},
    "alarm: expected a time in the years": BAD | {"alarm": "1969-01-31T09:00:00Z"},
    "state: it has": BAD | {"state": "x" * 4 * MIB},
    "bytes: it is not Base64": {"kind": "blob", "key": "bad", "bytes": "?"},
    "it must follow the line with the state of room bad": logged("bad", 1, "a"),
    "number: 0; expected 1": logged("good", 0, "a"),
    "line 2 has the same object or entry": logged("good", 1, "b"),
    "line 1 has the same object": room("good"),
    "entries: it says 2, and 0 follow": BAD | {"entries": 2},
    "args: expected a JSON array": {"kind": "room", "key": "good", "timer": "add", "at": time_text(0), "args": 1},
    "no running release declares this kind": BAD | {"kind": "rooms"},
    "the running code cannot read its state": {"kind": "counter", "key": "bad", "state": {"n": "one"}},
}


@in_python
@pytest.mark.only("sqlite")
def test_x8_a_bad_line_is_named_by_its_number_before_anything_is_changed(shared: Cluster) -> None:
    good = text_of([room("good"), logged("good", 1, "a")]).encode()
    for words, line in BAD_LINES.items():
        file = save(shared, good + (line if isinstance(line, bytes) else json.dumps(line).encode()))
        ended = transfer(shared, "import", file)
        assert (ended.returncode, shared.room("good")) == (FAILED, None), words
        assert f"{file}, line 3: " in ended.stderr and words in ended.stderr, ended.stderr

    assert counts(transfer(shared, "import", file, "--unchecked", "--json")) == {"created": 2}


@in_python
def test_x8_the_parts_of_an_abandoned_import_are_removed_and_those_of_a_finished_one_stay(fresh: Cluster) -> None:
    def lines(key: str) -> str:
        return text_of([room(key), *(logged(key, number, "x" * 1000) for number in range(1, 1001))])

    app = fresh.boot()
    output(transfer(fresh, "import", save(fresh, lines("finished"))))
    with fresh.holding("it"):
        app.send("open", "abandoned", steps=[["add", 1], ["hold", "it"]])
        app.logs("begun", "it")
        operator = begin(fresh, "import", save(fresh, lines("abandoned")))
        app.reports("waiting_turns", 1)
    assert operator.exit_code() == FAILED
    assert fresh.sql("SELECT count(*) FROM stored_entries")[0][0] > 1500

    # The places of the markers begin with their expiry. A process sweeps when it starts.
    fresh.sql("UPDATE stored_entries SET place = '000' || place WHERE life = 0")
    fresh.add_spare()
    wait_for("the sweep", lambda: fresh.sql("SELECT count(*) FROM stored_entries") == [(1000,)])
    assert len(fresh.entries("finished")) == 1000
