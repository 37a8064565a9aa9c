"""`shard-manager objects export` (X8)."""

import json
import stat
from concurrent.futures import ThreadPoolExecutor

import pytest

from system.objects.cluster import HOUR_MS, Cluster, note, now_ms, start, tell, timer
from system.objects.test_operators import FAILED, USAGE
from system.objects.transfer import export, import_lines, logged, room, transfer
from testbed.commands import output
from testbed.transfers import counts, time_text

pytestmark = pytest.mark.only("python")


def test_x8_an_export_has_the_state_the_alarm_the_timers_the_tasks_and_the_entries(shared: Cluster) -> None:
    key, other, at = shared.key(), shared.key(), now_ms() + HOUR_MS
    steps = (note("a"), note("b"), ["remove", "log", "log", 2], ["put", "map", "items", "é\n", None])
    shared.owner.run(key, ["add", 7], ["alarm", at], timer(other, ["add", 1], at=at, name="later"), *steps)

    with shared.holding(key):
        shared.owner.run(key, start("talker", key))
        shared.owner.logs("attempt", key)
        head, task, *rest = export(shared, "--kind", "room", "--key", key)

    names = {"kind": "room", "key": key}
    assert head.pop("changed") and task.pop("at") and task.pop("keep_output_ms")
    assert head == room(key, 7, version=head["version"], alarm=time_text(at), logs={"log": 3}, entries=3)
    assert task == names | {"task": "talker", "name": key, "args": [key]}
    assert rest == [
        names | {"timer": "run", "to_kind": "room", "to_key": other, "at": time_text(at), "name": "later", "args": [[["add", 1]]]},
        names | {"map": "items", "entry_key": "é\n", "value": None},
        logged(key, 1, "a"),
        logged(key, 3, "begun 1"),
    ]


def test_x8_an_export_selects_by_kind_keys_prefix_and_time_and_names_a_missing_key(fresh: Cluster) -> None:
    app = fresh.boot()
    app.change("ann", add=1)
    for key in ("ann", "anna", "bob"):
        app.run(key, ["add", 1])
    fresh.sql(f"UPDATE objects SET changed_at = {fresh.database.time(1000)} WHERE key = 'anna'")

    def selected(*flags: str) -> list[str]:
        return [f"{it['kind']} {it['key']}" for it in export(fresh, *flags)]

    early = ("--changed-before", time_text(2000))
    assert selected() == ["counter ann", "room ann", "room anna", "room bob"]
    assert selected("--kind", "counter") == ["counter ann"]
    assert selected("--prefix", "ann") == ["counter ann", "room ann", "room anna"]
    assert selected("--kind", "room", "--key", "bob", "--key", "ann") == ["room ann", "room bob"]
    assert selected(*early) == ["room anna"]

    ended = transfer(fresh, "export", "-", "--kind", "room", "--key", "eve")
    assert (ended.returncode, "skipped room eve: it is not stored" in ended.stderr) == (FAILED, True)
    ended = transfer(fresh, "export", fresh.folder / "none.jsonl", "--kind", "rooms")
    assert (ended.returncode, list(fresh.folder.glob("*.jsonl")), list(fresh.folder.glob("*.partial"))) == (FAILED, [], [])


def test_x8_an_export_makes_a_private_file_replaces_none_and_counts_the_messages_that_it_lacks(fresh: Cluster) -> None:
    file = fresh.folder / "all.jsonl"
    with fresh.files("fail-it"):
        fresh.boot().run("ann", note("a"), tell("bob", ["fail", "it"]))
        ended = transfer(fresh, "export", file, "--json")

    assert counts(ended) == {"objects": 1, "entries": 1, "waiting_messages": 1}
    assert "1 messages wait" in ended.stderr
    assert stat.S_IMODE(file.stat().st_mode) == 0o600

    saved = file.read_text()
    assert (transfer(fresh, "export", file).returncode, file.read_text()) == (USAGE, saved)


def test_x8_an_object_that_keeps_changing_is_exported_as_it_was_at_one_moment(shared: Cluster) -> None:
    """Each turn stores its count in the state, and in the first and the last entry, which are many pages apart."""
    key, last = shared.key(), 5000
    output(import_lines(shared, [room(key, 0), *(logged(key, number, 0) for number in range(1, last + 1))]))

    def export_often() -> set[tuple[int, int, int]]:
        exports = (export(shared, "--kind", "room", "--key", key) for _ in range(5))
        return {(lines[0]["state"]["n"], lines[1]["value"], lines[-1]["value"]) for lines in exports}

    with ThreadPoolExecutor(1) as thread:
        moments = thread.submit(export_often)
        for count in range(1, 1 << 30):
            shared.owner.run(key, ["add", 1], ["put", "log", "log", 1, count], ["put", "log", "log", last, count])
            if moments.done():
                break

    assert len(moments.result()) > 1
    assert all(len(set(moment)) == 1 for moment in moments.result()), moments.result()


def test_x8_values_keep_their_text_on_one_line(shared: Cluster) -> None:
    key = shared.key()
    shared.insert(key, '{"z": 0.10000000000000000001,\n"n": 12345678901234567891, "s": "\\ud800"}', "room")
    (line,) = output(transfer(shared, "export", "-", "--kind", "room", "--key", key)).splitlines()
    assert line.endswith('"state":{"z": 0.10000000000000000001, "n": 12345678901234567891, "s": "\\ud800"}}')
    assert json.loads(line)["key"] == key
