"""`read_cached` gives the committed state from the owner's memory."""


from system.objects.cluster import Cluster
from testbed.calls import answer
from testbed.waiting import wait_for


def cached(app, key):
    return app.ask(key, "cached").value["n"]


def test_a_cached_read_has_every_commit_and_asks_no_database(shared: Cluster) -> None:
    key = shared.key()
    shared.spare.run(key, ["add", 0])
    loads = shared.owner.metric("loads_total")
    for count in range(6):
        assert (cached(shared.owner, key), cached(shared.spare, key)) == (count, count)
        (shared.owner, shared.spare)[count % 2].run(key, ["add", 1])
    assert shared.owner.metric("loads_total") == loads > 0
    shared.sql("UPDATE objects SET state = $1 WHERE key = $2", '{"n":99}', key)
    assert (cached(shared.spare, key), shared.spare.ask(key).value["n"]) == (6, 99)
    shared.owner.run(key, ["delete"])
    assert (cached(shared.owner, key), cached(shared.spare, key)) == (0, 0)


def test_a_cached_read_waits_for_no_turn_and_sees_nothing_uncommitted(shared: Cluster) -> None:
    shared.owner.run(key := shared.key(), ["add", 1])
    with shared.writers_blocked():
        pending = shared.spare.begin_call(key, "run", [["add", 1], ["say", key]])
        shared.owner.logs("ran", key)
        assert (cached(shared.owner, key), cached(shared.spare, key)) == (1, 1)
    assert answer(pending).status == 200


def test_a_cached_read_follows_a_move_and_fills_the_new_owners_cache(shared: Cluster) -> None:
    shared.owner.run(key := shared.key(), ["add", 1])
    owner = shared.move()

    def is_in_memory():
        loads = owner.metric("loads_total")
        assert cached(shared.spare, key) == 1
        return owner.metric("loads_total") == loads

    wait_for("a read from memory", is_in_memory)
    owner.run(key, ["add", 1])
    assert cached(shared.spare, key) == 2
