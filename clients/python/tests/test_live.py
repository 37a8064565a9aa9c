"""N1 to N5: what is special to Python in live objects. tests/contract has the rest."""

import asyncio
import gc
import json
import weakref
from contextvars import ContextVar
from dataclasses import dataclass

import pytest
from leasehold import InvalidOption, Kind, Live, MethodError, ObjectError, OutcomeUnknown, Rejected
from leasehold._objects.live import back_off, instance
from leasehold.testkit import TestShards
from live_boards import Board, Database, boards, is_quiet, rest_of, settle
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


async def n1_a_load_without_the_database_closes_with_1013_and_fails_a_use():
    async with boards() as world:
        world.database.refusals["entries"] = "STORE_UNAVAILABLE"
        ann = world.connect("ann")
        with pytest.raises(ObjectError, match="is away"):
            await world.names()
        assert await ann.closed() == 1013 and "secret" not in ann.close_reason


async def n1_a_loads_change_of_the_state_is_ignored_even_if_it_could_not_be_stored():
    class Careless(Board):
        def load(self, board):
            board.state.append(object())
            return super().load(board)

    async with boards(Careless) as world:
        await world.join("ann")
        assert await world.kind.read("a") == [] and not world.database.sent("commit")


async def n1_case_112_a_spawned_task_is_cancelled_at_the_end_and_the_model_is_freed():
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
        ann.close()
        await ann.closed()
        await until(lambda: "end" in world.marks)
        assert world.marks[-3:].count("stopped") == 1 and "disconnect ann" in world.marks
        await settle()
        gc.collect()
        assert games[0]() is None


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
    monkeypatch.setattr(back_off, "FIRST_PAUSE_S", 600)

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
        await world.test.assign_all()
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


async def n3_a_save_that_waits_is_logged_by_key_and_closes_with_4422(caplog):
    async with boards(type("Broken", (Board,), {"save": lambda *_: forever()})) as world:
        ann = await world.join("ann")
        ann.send("one")
        assert await rest_of(ann) == ([], 4422) and "board 'a': save failed" in caplog.text


async def n3_a_save_counts_as_a_turn():
    async with boards() as world:
        await world.live.use("a", lambda board: board.add("one"))
        assert await world.gauge('turns_total{kind="board",outcome="committed"}') == 1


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


async def n4_an_event_is_checked_like_a_result_and_its_limits_are_too_large():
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


@pytest.mark.parametrize("error", [asyncio.CancelledError, GeneratorExit])
@pytest.mark.parametrize(("step", "code"), [("load", 1011), ("connect", 1011), ("message", 1011), ("save", 4422)])
@pytest.mark.parametrize("is_async", [False, True])
async def n5_an_error_that_looks_like_an_interruption_leaves_no_socket_open(is_async, step, code, error, caplog):
    def fail(*_):
        raise error

    async def fail_later(*_):
        await asyncio.sleep(0)
        raise error

    handler = fail_later if is_async and step != "save" else fail
    async with boards(type("Broken", (Board,), {step: handler})) as world:
        ann = world.connect("ann")
        ann.send("one")
        assert await rest_of(ann) == ([], code) and f"board 'a': {step} failed" in caplog.text


async def n3_a_change_that_is_reported_through_call_soon_has_its_author():
    class Late(Board):
        def add(self, note):
            asyncio.get_running_loop().call_soon(self.changed)

        def save(self, board):
            raise ValueError("no")

    async with boards(Late) as world:
        ann, bob = await world.join("ann"), await world.join("bob")
        ann.send("one")
        assert (await ann.closed(), await bob.closed()) == (4422, 1012)


@pytest.mark.parametrize("is_each_published", [True, False])
async def n3_an_event_excuses_only_its_own_turn_of_a_shared_commit(is_each_published):
    kind = Kind("feed", initial=list)

    @kind.method
    def post(feed, is_published: bool) -> None:
        feed.log("posts").append("hello")
        if is_published:
            feed.publish("hello")

    class Feed(Live):
        async def load(self, feed):
            await feed.log("posts").all()

        def save(self, feed):
            pass

        def event(self, event):
            pass

    feeds = kind.live(Feed)
    async with TestShards(shard_count=1, kinds=[kind]) as test:
        await test.assign(0)
        first = await feeds.use("a", lambda feed: feed)
        database = Database(test)
        await asyncio.gather(post.call("a", True), post.call("a", is_each_published))

        assert [len(commit["runs"]) for commit in database.sent("commit")] == [2]
        assert (await feeds.use("a", lambda feed: feed) is first) == is_each_published


async def n1_a_load_that_cancels_a_timer_of_an_object_without_a_row_is_warned_once(caplog):
    class Cancelling(Board):
        def load(self, board):
            board.cancel("timer")
            return super().load(board)

    async with boards(Cancelling) as world:
        await world.join("ann", "a")
        await world.join("bob", "b")
    assert caplog.text.count("load has called cancel") == 1
