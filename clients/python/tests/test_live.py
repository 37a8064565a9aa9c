"""N1 to N5: what the contract does not say of a live object's instance, saves, events and connections."""

import asyncio
import gc
import json
import weakref
from contextvars import ContextVar
from dataclasses import dataclass

import pytest
from leasehold import InvalidOption, Kind, Live, MethodError, NotFound, NotMine, ObjectError, OutcomeUnknown, Rejected
from leasehold._objects.live import handlers, instance, registry, saving
from live_boards import Board, boards, is_quiet, rest_of, settle
from support import forever, until


class Text(Board):
    """Keeps its notes in the state."""

    def load(self, board):
        self.notes, self.unsaved = board.state, []

    def save(self, board):
        self.marks.append("save")
        board.state = self.notes


async def append(world, note):
    async with world.kind.open("a") as board:
        board.state.append(note)


async def publish(world, event):
    async with world.kind.open("a") as board:
        board.publish(event)


async def n1_case_110_a_deleted_room_stays_deleted_when_a_tab_returns_with_its_copy():
    async with boards(must_exist=True) as world:
        await append(world, "made")
        ann = await world.join("ann")
        async with world.kind.open("a") as board:
            board.delete()
        assert await ann.closed() == 4410

        returning = world.connect("ann")
        returning.send("my copy")
        assert await rest_of(returning) == ([], 4404)
        with pytest.raises(NotFound):
            await world.live.use("a", lambda board: board.add("a route's copy"))
        assert await world.kind.keys() == [] and world.marks.count("load") == 1


async def n3_a_save_that_waits_behind_a_delete_revives_nothing_and_the_last_event_is_heard():
    async with boards() as world:
        await append(world, "made")
        ann = await world.join("ann")
        async with world.kind.open("a") as board:
            ann.send("late")
            await settle()
            board.publish("bye")
            board.delete()
        assert await rest_of(ann) == (['"bye"'], 4410)
        await until(lambda: "end" in world.marks)
        assert await world.kind.keys() == [] and "save" not in world.marks


async def n1_case_111_failed_loads_slow_down_under_returning_clients_and_all_recover(monkeypatch):
    monkeypatch.setattr(registry, "FIRST_PAUSE_S", 0.02)
    times, codes = [], set()

    class Failing(Board):
        async def load(self, board):
            times.append(asyncio.get_running_loop().time())
            if len(times) <= 6:
                raise ValueError("postgres://secret")
            await super().load(board)

    async def keep_returning(name):
        while True:
            client = world.connect(name)
            client.send("?")
            try:
                return await client.receive()
            except ConnectionError:
                codes.add((client.close_code, "secret" in client.close_reason))

    async with boards(Failing) as world:
        await asyncio.gather(*map(keep_returning, range(200)))
        assert len(await world.names()) == 200 and codes == {(1011, False)} and len(times) == 7
        assert all(times[n + 1] - times[n] >= 0.019 * 2**n for n in range(6))


async def n1_a_failed_save_backs_off_but_a_refusal_does_not_and_a_hand_over_does_not_wait(monkeypatch):
    monkeypatch.setattr(registry, "FIRST_PAUSE_S", 600)

    class Picky(Board):
        def load(self, board):
            if self.key == "refused":
                raise Rejected("é" * 100)
            return super().load(board)

    async with boards(Picky) as world:
        for _ in range(2):
            refused = world.connect("ann", "refused")
            assert (await refused.closed(), refused.close_reason) == (4403, "é" * 61)

        world.test.fail_next_commit(stored=False)
        ann = await world.join("ann")
        ann.send("lost")
        assert await rest_of(ann) == ([], 1012)
        waiting = world.connect("ann")
        await until(lambda: "end" in world.marks)
        await settle()
        assert world.marks.count("load") == 1 and waiting.close_code is None
        assert (await world.test.revoke(0)).handed_over and await waiting.closed() == 1012


async def n1_a_load_without_the_database_closes_with_1013_and_fails_a_use():
    async with boards() as world:
        world.database.refusals["entries"] = "STORE_UNAVAILABLE"
        ann = world.connect("ann")
        with pytest.raises(ObjectError, match="is away"):
            await world.names()
        assert await ann.closed() == 1013 and "secret" not in ann.close_reason


@pytest.mark.parametrize(
    "write",
    [
        lambda board: setattr(board, "alarm", board.now()),
        lambda board: board.map("m").put("k", 1),
        lambda board: board.publish(1),
        lambda board: board.delete(),
    ],
)
async def n1_a_load_that_writes_fails(write, caplog):
    class Writing(Live):
        def load(self, board):
            write(board)

    async with boards(Writing) as world:
        assert await world.connect("ann").closed() == 1011
        assert "load may only read" in caplog.text and not world.database.sent("commit")


async def n1_a_loads_change_of_the_state_is_ignored_even_if_it_could_not_be_stored():
    class Careless(Board):
        def load(self, board):
            board.state.append(object())
            return super().load(board)

    async with boards(Careless) as world:
        await world.join("ann")
        assert await world.kind.read("a") == [] and not world.database.sent("commit")


async def n1_an_invalid_key_closes_with_4404():
    async with boards() as world:
        keyless = world.connect("ann", "")
        assert await keyless.closed() == 4404 and keyless.close_reason.startswith("key ")


async def n1_a_load_may_report_a_change():
    class Seeded(Board):
        async def load(self, board):
            await super().load(board)
            self.add("seed")

    async with boards(Seeded) as world:
        await world.join("ann")
        assert world.database.notes() == ["seed"]


@pytest.mark.parametrize("how", ["idle", "revoke", "lose"])
async def n1_case_112_a_game_stops_ticking_and_is_freed(how):
    games = []

    class Game(Board):
        async def load(self, board):
            await super().load(board)
            games.append(weakref.ref(self))
            self.spawn(self.tick())

        async def tick(self):
            try:
                while True:
                    self.changed()
                    await asyncio.sleep(0)
            finally:
                self.marks.append("stopped")

    async with boards(Game, idle=0) as world:
        ann = await world.join("ann")
        if how == "idle":
            ann.close()
        else:
            await getattr(world.test, how)(0)
        await ann.closed()
        await until(lambda: "end" in world.marks)
        assert world.marks[-3:].count("stopped") == 1 and "disconnect ann" in world.marks
        await settle()
        gc.collect()
        assert games[0]() is None


async def n1_a_hand_over_handles_what_has_arrived_and_saves_what_disconnect_changes():
    go_on = asyncio.Event()

    class Slow(Board):
        async def message(self, connection, data):
            if data != "?":
                await go_on.wait()
                await count.call("other")
            super().message(connection, data)

        def disconnect(self, connection):
            self.add("left")

    async with boards(Slow) as world:
        count = world.kind.method(name="count")(lambda board: board.state.append(1))
        ann = await world.join("ann")
        ann.send("one")
        ann.send("two")
        await settle()
        moving = asyncio.create_task(world.test.revoke(0))
        await world.lease.ending()
        ann.send("too late")
        assert await world.connect("bob").closed() == 1012
        with pytest.raises(NotMine):
            await world.names()

        go_on.set()
        assert await rest_of(ann) == (["one", "two"], 1012) and (await moving).handed_over
        assert world.database.notes() == ["one", "two", "left"] and world.marks[-1] == "end"


async def n1_whoever_arrives_during_a_stop_gets_the_next_instance_after_the_last_save():
    async with boards(idle=0) as world:
        ann = await world.join("ann")
        world.database.hold_commits()
        ann.send("one")
        ann.close()
        await until(lambda: world.database.held and "disconnect ann" in world.marks)
        await settle()
        bob = world.connect("bob")
        bob.send("?")
        assert await is_quiet(bob)
        world.database.answer_commits()
        assert await bob.receive() == "one" and world.marks[-3:] == ["end", "load", "connect bob"]


async def n1_a_database_that_has_gone_back_ends_the_instances():
    async with boards() as world:
        clients = [await world.join("ann", key) for key in "ab"]
        world.test.shards._objects.store.cache.drop_rows()
        assert [await it.closed() for it in clients] == [1012, 1012]


async def n1_clean_ups_run_once_despite_a_stuck_handler_and_one_that_fails(caplog):
    go_on = asyncio.Event()

    class Stuck(Board):
        async def message(self, connection, data):
            self.on_end(lambda: 1 / 0)
            connection.send("stuck")
            await go_on.wait()
            self.add("late")

    async with boards(Stuck) as world:
        ann = await world.join("ann")
        await world.test.lose(0)
        await until(lambda: "end" in world.marks)
        go_on.set()
        await until(lambda: "disconnect ann" in world.marks)
        assert world.marks == ["load", "connect ann", "end", "disconnect ann"] and await rest_of(ann) == ([], 1012)
        assert "a clean-up failed" in caplog.text


async def assert_backs_off(world):
    """The next instance of a key that has failed does not load yet."""
    waiting = world.connect("bob")
    await until(lambda: "end" in world.marks)
    await settle()
    assert world.marks.count("load") == 1 and waiting.close_code is None


async def n1_a_spawned_task_that_fails_ends_the_instance_after_a_save_and_backs_off(caplog, monkeypatch):
    monkeypatch.setattr(registry, "FIRST_PAUSE_S", 600)

    async def crash(board):
        board.add("last")
        raise ValueError("tick")

    async with boards() as world:
        ann = await world.join("ann")
        await world.live.use("a", lambda board: board.spawn(crash(board)))
        assert await rest_of(ann) == (["last"], 1011) and "a spawned task failed" in caplog.text
        await assert_backs_off(world)


@pytest.mark.parametrize("why", ["hand-over", "failure"])
async def n1_a_handlers_use_of_its_own_key_is_refused_at_once_while_the_instance_stops(why):
    class Selfish(Board):
        def event(self, event):
            raise ValueError(event)

        async def disconnect(self, connection):
            try:
                await world.names()
            except ObjectError as error:
                self.add(error.code)

    async with boards(Selfish) as world:
        await world.join("ann")
        await (world.test.revoke(0) if why == "hand-over" else publish(world, "bad"))
        await until(lambda: "end" in world.marks)
        assert world.database.notes() == ["TURN_CANCELLED"]


async def n1_an_instance_keeps_nothing_of_its_first_request():
    class User:
        pass

    request = ContextVar("request", default=None)

    async def route():
        request.set(User())
        await world.live.use("a", lambda board: board.add("one"))
        return weakref.ref(request.get())

    async with boards(idle=600) as world:
        # The cache's and the channel's own timers begin in this context.
        await world.kind.read("b")
        user = await asyncio.create_task(route())
        await until(lambda: gc.collect() is not None and user() is None)


async def n2_changes_during_a_save_share_the_next_and_other_sends_keep_their_order():
    async with boards() as world:
        ann = await world.join("ann")
        world.database.hold_commits()
        ann.send("one")
        await until(lambda: world.database.held)
        ann.send("?")
        await settle()
        ann.send("two")
        ann.send("three")
        assert await is_quiet(ann)

        world.database.answer_commits()
        world.database.hold_commits()
        assert [await ann.receive(), await ann.receive()] == ["one", "one"] and await is_quiet(ann)
        world.database.answer_commits()
        assert [await ann.receive(), await ann.receive()] == ["two", "three"] and world.marks.count("save") == 2


async def n2_with_a_save_delay_sends_leave_at_once_and_a_hand_over_saves():
    async with boards(save_delay=600) as world:
        ann = await world.join("ann")
        ann.send("one")
        assert await ann.receive() == "one"
        await settle()
        assert world.database.notes() == []
        await world.test.revoke(0)
        assert world.database.notes() == ["one"]


async def n2_a_delayed_save_counts_from_the_first_change():
    async with boards(save_delay=0.1) as world:
        began = asyncio.get_running_loop().time()
        while not world.database.notes():
            await world.live.use("a", lambda board: board.add("steady"))
            await asyncio.sleep(0.005)
        assert asyncio.get_running_loop().time() - began >= 0.1


async def n2_a_delayed_save_begins_early_when_input_is_at_its_bound():
    async with boards(save_delay=600) as world:
        ann = await world.join("ann")
        ann.send("x" * 300_000)
        ann.send("small")
        await ann.receive()
        assert await ann.receive() == "small"
        await until(lambda: len(world.database.notes()) == 1)


async def n2_the_error_of_a_use_waits_for_the_save_too():
    def add_and_refuse(board):
        board.add("one")
        raise Rejected("it has one note")

    async with boards() as world:
        world.test.fail_next_commit(stored=False)
        with pytest.raises(OutcomeUnknown):
            await world.live.use("a", add_and_refuse)
        with pytest.raises(Rejected):
            await world.live.use("a", add_and_refuse)
        assert world.database.notes() == ["one"]


async def n2_a_frozen_owner_sends_nothing_even_without_a_change():
    async with boards() as world:
        ann = await world.join("ann")
        world.test.freeze()
        ann.send("?")
        assert await rest_of(ann) == ([], 1012)
        await world.test.thaw()


@pytest.mark.parametrize("code", ["STORE_UNAVAILABLE", "OVERLOADED"])
async def n3_a_refused_commit_is_retried_without_running_save_again(code, monkeypatch):
    monkeypatch.setattr(saving, "RETRY_PAUSE_S", 0.001)
    async with boards() as world:
        ann = await world.join("ann")
        world.database.refusals["commit"] = code
        ann.send("one")
        await until(lambda: len(world.database.sent("commit")) >= 3)
        other = asyncio.create_task(append(world, "waits"))
        assert await is_quiet(ann) and not other.done()

        world.database.refusals.clear()
        assert await ann.receive() == "one"
        await other
        assert world.database.notes() == ["one"] and world.marks.count("save") == 1


async def n3_a_commit_that_is_refused_for_too_long_drops_the_output_and_closes_with_1013():
    async with boards(retry=0.05) as world:
        ann = await world.join("ann")
        world.database.refusals["commit"] = "STORE_UNAVAILABLE"
        ann.send("one")
        assert await rest_of(ann) == ([], 1013)


async def n3_a_hand_over_waits_for_a_save_for_half_the_grace_and_the_save_does_not_return_with_the_shard():
    async with boards(grace=4) as world:
        ann = await world.join("ann")
        world.database.refusals["commit"] = "STORE_UNAVAILABLE"
        ann.send("one")
        await until(lambda: world.database.sent("commit"))
        assert (await world.test.revoke(0)).handed_over and await rest_of(ann) == ([], 1012)

        world.database.refusals.clear()
        await world.test.assign(0)
        await world.live.use("a", lambda board: board.add("two"))
        assert world.database.notes() == ["two"]


@pytest.mark.parametrize("save", [lambda *_: 1 / 0, lambda *_: forever()])
async def n3_a_save_that_raises_or_waits_is_logged_by_key_and_closes_with_4422(save, caplog):
    async with boards(type("Broken", (Board,), {"save": save})) as world:
        ann = await world.join("ann")
        ann.send("one")
        assert await rest_of(ann) == ([], 4422) and "board 'a': save failed" in caplog.text


async def n3_a_save_that_changes_nothing_writes_nothing_and_saves_count_as_turns():
    async with boards() as world:
        await world.live.use("a", Board.changed)
        assert world.marks.count("save") == 1 and not world.database.sent("commit")
        await world.live.use("a", lambda board: board.add("one"))
        assert await world.gauge('turns_total{kind="board",outcome="committed"}') == 1


async def n3_case_114_reload_takes_in_another_turns_change_before_the_next_save():
    class Merging(Text):
        async def reload(self, board):
            await asyncio.sleep(0)
            self.marks.append("reload")
            self.notes = board.state + self.unsaved
            self.broadcast("reloaded")

        def save(self, board):
            super().save(board)
            self.unsaved = []

    async with boards(Merging) as world:
        ann = await world.join("ann")
        await append(world, "first")
        assert await ann.receive() == "reloaded"

        async with world.kind.open("a") as board:
            ann.send("mine")
            await settle()
            board.state.append("second")
        assert [await ann.receive(), await ann.receive()] == ["mine", "reloaded"]
        assert await world.kind.read("a") == ["first", "second", "mine"]

        await publish(world, 1)
        await settle()
        assert world.marks == ["connect ann", "reload", "reload", "save"]


async def n3_a_model_may_keep_a_turns_state_and_change_it_during_a_reload_or_later_but_only_a_save_stores_that():
    reloading, may_return = asyncio.Event(), asyncio.Event()

    class Keeping(Text):
        async def reload(self, board):
            self.notes = board.state
            reloading.set()
            await may_return.wait()

    def add_ours(board):
        board.add("ours")
        may_return.set()

    async with boards(Keeping) as world:
        await world.live.use("a", lambda board: board.notes.append("unreported"))
        await append(world, "theirs")
        await reloading.wait()
        await world.live.use("a", add_ours)

        await world.live.use("a", lambda board: board.notes.append("unreported"))
        assert await world.kind.read("a") == ["theirs", "ours"]
        async with world.kind.open("a") as board:
            assert board.state == ["theirs", "ours"]


async def n3_a_reload_that_writes_ends_the_instance_with_1011():
    class Writing(Text):
        def reload(self, board):
            board.delete()

    async with boards(Writing) as world:
        ann = await world.join("ann")
        await append(world, "kept")
        assert await ann.closed() == 1011 and await world.kind.read("a") == ["kept"]


@pytest.mark.parametrize("has_saved", [False, True])
async def n3_another_turns_change_of_a_saved_state_ends_the_instance_and_is_not_overwritten(has_saved):
    async with boards(Text) as world:
        ann = await world.join("ann")
        async with world.kind.open("a") as board:
            board.map("other").put("merely creates", "the row")
        if has_saved:
            ann.send("mine")
            await ann.receive()
        assert await world.names() == ["ann"]

        await append(world, "theirs")
        assert await ann.closed() == 1012 and (await world.kind.read("a"))[-1] == "theirs"


async def n3_a_save_that_first_writes_what_another_turn_has_changed_is_not_committed():
    async with boards() as world:
        ann = await world.join("ann")
        await world.live.use("a", Board.changed)
        async with world.kind.open("a") as board:
            board.log("notes").append("theirs")
        ann.send("mine")
        assert await rest_of(ann) == ([], 1012) and world.database.notes() == ["theirs"]


async def n3_an_instance_remembers_at_most_256_parts_of_other_turns():
    async with boards() as world:
        ann = await world.join("ann")
        for number in range(257):
            assert await world.names() == ["ann"]
            async with world.kind.open("a") as board:
                board.map(f"m{number}").put("k", 1)
        assert await ann.closed() == 1012


async def n4_a_connection_hears_the_events_after_its_slow_connect_began_and_behind_what_that_sent():
    go_on = asyncio.Event()

    class Slow(Board):
        async def connect(self, connection):
            super().connect(connection)
            if connection.value != "ann":
                await go_on.wait()
                if connection.value == "eve":
                    raise Rejected("not a member")
                connection.send("history")

    async with boards(Slow) as world:
        ann = await world.join("ann")
        await publish(world, 1)
        bob, eve = world.connect("bob"), world.connect("eve")
        await until(lambda: "connect eve" in world.marks)
        await publish(world, 2)
        assert [await ann.receive(), await ann.receive()] == ["1", "2"] and await is_quiet(bob)

        go_on.set()
        await publish(world, 3)
        assert [await bob.receive() for _ in range(3)] == ["history", "2", "3"]
        assert await rest_of(eve) == ([], 4403)


async def n4_an_instance_gets_exactly_the_events_after_its_load():
    go_on = asyncio.Event()

    class Listening(Board):
        async def load(self, board):
            await super().load(board)
            await go_on.wait()

        def event(self, event):
            self.marks.append(event)

    async with boards(Listening) as world:
        async with world.kind.open("a") as board:
            world.connect("ann")
            await settle()
            board.publish("before")
        await until(lambda: "load" in world.marks)
        later = asyncio.create_task(publish(world, {"after": b"\0"}))
        go_on.set()
        await later
        assert "before" not in world.marks and {"after": b"\0"} in world.marks
        assert not world.database.sent("commit")


async def n4_a_shared_commit_that_is_refused_publishes_each_event_once_and_none_reaches_the_holder():
    async with boards() as world:
        say = world.kind.method(name="say")(lambda board, text: board.publish(text))
        ann = await world.join("ann")
        world.database.hold_commits()
        calls = asyncio.gather(*(say.call("a", f"event {it}") for it in range(3)))
        await until(lambda: world.database.held)
        assert len(world.database.held[0]["runs"]) == 3 and await is_quiet(ann)

        world.database.refusals["commit"] = "INVALID_STATE"
        world.database.handle(world.database.held.pop())
        world.database.refusals.clear()
        world.database.answer_commits()
        await calls
        assert [await ann.receive() for _ in range(3)] == [f'"event {it}"' for it in range(3)] and await is_quiet(ann)
        assert "event" not in json.dumps(world.database.sent("commit"))


async def n4_an_event_is_checked_like_a_result_and_counts_as_a_send():
    @dataclass
    class Line:
        text: str

    async with boards() as world:
        ann = await world.join("ann")
        await publish(world, Line("hi"))
        assert await ann.receive() == '{"text":"hi"}'
        with pytest.raises(ObjectError, match="event cannot be encoded: JSON has no set"):
            await publish(world, {1})

        for events in (["x" * 2**20], [1] * 1001, ["x" * 1_000_000] * 5):
            with pytest.raises(ObjectError) as raised:
                async with world.kind.open("a") as board:
                    for event in events:
                        board.publish(event)
            assert raised.value.too_large
        assert await is_quiet(ann)


async def n4_after_a_failed_event_the_instance_saves_passes_on_no_later_event_and_backs_off(caplog, monkeypatch):
    monkeypatch.setattr(registry, "FIRST_PAUSE_S", 600)

    class Broken(Board):
        def event(self, event):
            if event == "bad":
                raise Rejected("broken")
            self.broadcast(event)

    async with boards(Broken, save_delay=600) as world:
        ann = await world.join("ann")
        ann.send("delayed")
        assert await ann.receive() == "delayed"
        async with world.kind.open("a") as board:
            for event in ("before", "bad", "after"):
                board.publish(event)

        assert await rest_of(ann) == (["before"], 1011) and world.database.notes() == ["delayed"]
        assert "event failed" in caplog.text
        await assert_backs_off(world)


async def n4_a_save_can_publish_and_delete():
    class Closing(Board):
        def save(self, board):
            board.publish("sold")
            board.delete()

    async with boards(Closing) as world:
        await append(world, "made")
        ann = await world.join("ann")
        ann.send("bid")
        assert await rest_of(ann) == (["bid", '"sold"'], 4410) and await world.kind.keys() == []


async def n5_case_109_a_late_close_does_not_remove_its_successor():
    async with boards() as world:
        old, new = await world.join("ann"), await world.join("ann")
        old.close()
        await until(lambda: "disconnect ann" in world.marks)
        assert await world.names() == ["ann"]
        new.close()
        await new.closed()
        assert await world.names() == [] and not world.database.sent("commit")


@pytest.mark.parametrize(
    ("during", "notes", "marks"),
    [
        ("load", [], []),
        ("load", ["early"], ["connect ann", "disconnect ann"]),
        ("connect", [], ["connect ann", "disconnect ann"]),
        ("connect", ["early"], ["connect ann", "disconnect ann"]),
    ],
)
async def n5_case_113_a_client_that_leaves_early_has_one_join_and_one_leave_or_neither(during, notes, marks):
    go_on = asyncio.Event()

    class Slow(Board):
        async def load(self, board):
            await super().load(board)
            if during == "load":
                await go_on.wait()

        async def connect(self, connection):
            await go_on.wait()
            super().connect(connection)

    async with boards(Slow, idle=0) as world:
        ann = world.connect("ann")
        await until(lambda: "load" in world.marks)
        await settle()
        for note in notes:
            ann.send(note)
        ann.close()
        await ann.closed()
        assert await world.gauge('live_connections{kind="board"}') == 0

        go_on.set()
        await until(lambda: "end" in world.marks)
        assert [it for it in world.marks if "ann" in it] == marks and world.database.notes() == notes


async def n5_a_handler_that_takes_too_long_closes_its_connection_and_frees_its_share(monkeypatch):
    class Stuck(Board):
        def message(self, connection, data):
            return forever() if len(data) > 1000 else super().message(connection, data)

    async with boards(Stuck) as world:
        ann, bob = await world.join("ann"), await world.join("bob")
        monkeypatch.setattr(handlers, "HANDLER_S", 0.05)
        ann.send("x" * 300_000)
        await settle()
        bob.send("one")
        assert await ann.closed() == 1011 and await bob.receive() == "one" and "disconnect ann" in world.marks


async def n5_a_close_waits_for_the_save_like_a_send():
    class Kicking(Board):
        def add(self, note):
            super().add(note)
            self.connections[0].close(4000, "bye")

    async with boards(Kicking) as world:
        ann = await world.join("ann")
        world.database.hold_commits()
        ann.send("one")
        assert await is_quiet(ann) and ann.close_code is None
        world.database.answer_commits()
        assert await rest_of(ann) == (["one"], 4000) and ann.close_reason == "bye"


async def n5_a_chat_needs_no_load_or_save_and_is_told_of_its_mistakes():
    class Chat(Live):
        def __init__(self):
            self.title = self.key

        def message(self, connection, data):
            connection.live.broadcast(bytearray(data), exclude=connection)

    async with boards(Chat) as world:
        ann, bob = world.connect("ann"), world.connect("bob")
        await until(lambda: world.test.shards._objects.metrics().count('live_connections{kind="board"} 2'))
        await append(world, "disturbs nobody")
        ann.send(b"\xff")
        assert await bob.receive() == b"\xff" and await is_quiet(ann)
        assert await world.live.use("a", lambda chat: chat.title) == "a"
        assert await world.connect("ann", "").closed() == 4404

        mistakes = {
            "has none": Chat.changed,
            "must be str or bytes": lambda chat: chat.broadcast({}),
            "must be a close code": lambda chat: chat.connections[0].close(1006),
        }
        for saying, mistake in mistakes.items():
            with pytest.raises((TypeError, ValueError), match=saying):
                await world.live.use("a", mistake)
        async with world.kind.open("a"):
            with pytest.raises(ObjectError, match="inside a turn"):
                await world.names()


async def n5_a_use_gets_the_error_of_a_load():
    async with boards(type("Broken", (Board,), {"load": lambda *_: 1 / 0})) as world:
        with pytest.raises(MethodError, match="ZeroDivisionError"):
            await world.names()


def a_wrong_definition_of_a_live_object_is_refused():
    kind = Kind("board", initial=list)
    wrong = [
        (dict, {}),
        (type("Waiting", (Live,), {"save": forever}), {}),
        (Live, {"save_delay": 1}),
        (Board, {"save_delay": -1}),
        (Board, {"idle": "5"}),
        (Board, {"max_message_bytes": 0}),
    ]
    for model, options in wrong:
        with pytest.raises(InvalidOption):
            kind.live(model, **options)
    kind.live(Board)
    with pytest.raises(InvalidOption, match="live already"):
        kind.live(Board)


@pytest.mark.parametrize("has_earlier_send", [False, True])
@pytest.mark.parametrize("reports_first", [False, True])
async def n2_a_change_that_is_reported_through_call_soon_holds_the_output_of_its_step(has_earlier_send, reports_first):
    class Late(Board):
        def message(self, connection, data):
            if data == "?" or has_earlier_send:
                connection.send("pong")
            if data == "?":
                return

            if not reports_first:
                connection.send("ack")
            asyncio.get_running_loop().call_soon(self.changed)
            if reports_first:
                connection.send("ack")

        def save(self, board):
            raise ValueError("no")

    async with boards(Late) as world:
        ann = await world.join("ann")
        ann.send("edit")
        assert await rest_of(ann) == ([], 4422)


async def n2_the_end_after_a_delete_releases_no_output_whose_change_is_reported_through_call_soon():
    class Late(Board):
        def event(self, event):
            self.broadcast("ack")
            asyncio.get_running_loop().call_soon(self.changed)

    async with boards(Late) as world:
        ann = await world.join("ann")
        async with world.kind.open("a") as board:
            board.publish("edit")
            board.delete()
        assert await rest_of(ann) == ([], 4410)


async def n1_a_stop_outside_a_hand_over_does_not_wait_for_ever_for_a_use(caplog, monkeypatch):
    monkeypatch.setattr(instance, "STOP_S", 0.05)
    go_on = asyncio.Event()

    class Failing(Board):
        def event(self, event):
            raise ValueError("no")

    async def hang(board):
        board.marks.append("use")
        await go_on.wait()

    async with boards(Failing, retry=0.01) as world:
        ann = await world.join("ann")
        using = asyncio.create_task(world.live.use("a", hang))
        await until(lambda: "use" in world.marks)
        await publish(world, "bad")
        assert await ann.closed() == 1011 and "has not stopped within 0.06 s" in caplog.text
        assert await world.names() == []

        go_on.set()
        with pytest.raises(OutcomeUnknown):
            await using


async def n3_the_log_says_how_to_avoid_a_save_that_exceeds_a_limit(caplog):
    class Large(Board):
        def save(self, board):
            for _ in range(5):
                board.log("notes").append("x" * 1_000_000)

    async with boards(Large) as world:
        ann = await world.join("ann")
        ann.send("one")
        assert await ann.closed() == 4422
        assert "refuse such a change in message, or lower max_message_bytes" in caplog.text


async def n5_a_connection_is_open_until_either_side_closes_it():
    async with boards() as world:
        ann = await world.join("ann")
        await world.join("bob")
        first, second = await world.live.use("a", lambda board: board.connections)
        second.close()
        assert first.is_open and not second.is_open
        ann.close()
        await until(lambda: not first.is_open)
