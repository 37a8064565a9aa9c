"""Following a log and watching a state from any process."""

import asyncio
from contextlib import aclosing

import pytest
from carts import idle, started
from leasehold import CursorLost, NotRun, ObjectError
from leasehold._objects.caller import feeds
from leasehold.asgi import ShardMiddleware
from rooms import note, opened, raises, rooms, run, say
from support import until

# The most entries in one of the holder's answers to `follow`.
FOLLOW_PAGE = 256


def following(of=object, **options):
    return aclosing(rooms.at("a").log("chat", of).follow(**options))


async def texts(follower, count):
    return [(await anext(follower))[1] for _ in range(count)]


async def m7_a_follower_gets_each_append_once_through_moves_and_no_edits():
    async with opened() as shop, following() as follower:
        await say("a")
        assert await texts(follower, 1) == ["a"]
        coming = await started(texts(follower, 2))
        await run(lambda room: room.log("chat").put(1, "edited"))
        await shop.move_and_return()
        await say("b")
        await shop.test.lose(0)
        await shop.test.assign(0)
        await say("c")
        assert await coming == ["b", "c"]


async def m7_a_follower_begins_at_a_cursor_or_with_the_last_entries():
    async with opened():
        await say(*range(1, 301))
        async with following(last=2) as tail, following(last=0) as news, following() as whole:
            cursor, text = await anext(tail)
            assert (cursor.number, text) == (299, 299)
            coming = await started(texts(news, 1))
            await say("new")
            async with following(after=str(cursor), last=0) as resumed:
                assert (await texts(resumed, 2), await coming) == ([300, "new"], ["new"])
            assert await texts(whole, 301) == [*range(1, 301), "new"]


async def m7_a_follower_begins_after_a_number():
    async with opened(), following(after=0) as whole, following(after=2) as rest:
        await say(*"abc")
        assert (await texts(whole, 1), await texts(rest, 1)) == (["a"], ["c"])
        for bad in (-1, 2**63, True, 1.5):
            with raises(NotRun, "INVALID_FIELD", "after"):
                following(after=bad)


async def m7_a_follower_can_ask_for_an_error_when_its_process_stops():
    async with opened() as shop, following(raise_on_stop=True) as follower:
        waiting = await started(anext(follower))
        await shop.test.__aexit__(None, None, None)
        with raises(NotRun, "UNREACHABLE", "stopping"):
            await waiting


async def m7_followers_share_one_request_and_a_slow_one_holds_up_nobody(monkeypatch):
    async def read(count):
        async with following() as follower:
            return await texts(follower, count)

    monkeypatch.setattr(feeds, "KEPT_PAGES", 2)
    async with opened() as shop, following() as slow:
        await say(0)
        await anext(slow)
        shop.lines.clear()
        quick = await started(asyncio.gather(*(read(6) for _ in range(50))))
        for number in range(1, 6):
            await until(lambda number=number: len(shop.sent("follow")) > number)
            await say(number)
        assert (await quick, len(shop.sent("follow"))) == ([list(range(6))] * 50, 6)
        assert await texts(slow, 5) == [1, 2, 3, 4, 5]


async def m7_the_last_follower_to_leave_abandons_the_request():
    async with opened() as shop:
        async with following() as follower:
            (await started(anext(follower))).cancel()
            await idle()
        await idle()
        assert [line["request"] for line in shop.sent("abandon")] == [shop.sent("follow")[-1]["line"]]


async def m7_a_follower_is_told_of_a_trim_or_a_deletion_and_skips_single_entries():
    async with opened():
        await say(*"abcd")
        async with following() as follower:
            cursor, _ = await anext(follower)
        await run(lambda room: room.log("chat").delete(2))
        async with following(after=cursor) as follower:
            assert await texts(follower, 1) == ["c"]
        for change, code in [
            (lambda it: it.log("chat").delete(1), "LOG_TRIMMED"),
            (lambda it: it.delete(), "OBJECT_DELETED"),
        ]:
            await run(change)
            with raises(CursorLost, code):
                await anext(rooms.at("a").log("chat").follow(after=cursor))


async def m7_a_follower_of_a_new_object_gets_nothing_that_was_kept_of_a_deleted_one():
    async with opened(), following() as earlier, following() as later:
        coming = await started(texts(earlier, 1))
        await say("old")
        assert await coming == ["old"]
        await run(lambda room: room.delete())
        coming = await started(texts(later, 1))
        await say("new")
        assert await coming == ["new"]


async def m7_a_bad_cursor_or_entry_raises_after_the_entries_before_it():
    async with opened(), following(int) as numbers, following(after="nonsense") as lost:
        await say(1, "two")
        assert await texts(numbers, 1) == [1]
        with raises(ObjectError, "INVALID_STATE", "chat[2] cannot be decoded"):
            await anext(numbers)
        with raises(NotRun, "INVALID_FIELD", "after"):
            await anext(lost)


async def m7_only_a_followers_first_request_raises_a_temporary_error(monkeypatch):
    monkeypatch.setattr(feeds, "PAUSE_S", 0)
    async with opened() as shop, following() as first, following() as second:
        shop.holding = {"follow"}
        coming = await started(anext(first))
        shop.fail(await shop.held(), "STORE_UNAVAILABLE")
        with raises(NotRun, "STORE_UNAVAILABLE"):
            await coming
        coming = await started(texts(second, 1))
        shop.pass_on(await shop.held())
        waiting, shop.holding = await shop.held(), set()
        shop.fail(waiting, "STORE_UNAVAILABLE")
        await say("a")
        assert await coming == ["a"]


async def m7_watchers_share_one_request_get_copies_and_skip_states():
    async with opened() as shop, aclosing(rooms.at("a").watch()) as one, aclosing(rooms.at("a").watch()) as other:
        (await anext(one)).append("scribble")
        assert await anext(other) == []
        await shop.move_and_return()
        for text in "xy":
            await note.call("a", text)
            assert (await anext(one))[-1] == text
        await run(lambda room: room.log("chat").append("no change of the state"))
        await idle()
        assert (await anext(other), len(shop.sent("read"))) == (["x", "y"], 4)


@pytest.mark.parametrize("begin", [lambda room: room.log("chat").follow(), lambda room: room.watch()])
async def m7_followers_and_watchers_end_at_once_when_their_process_leaves(begin):
    async def read():
        async for _ in begin(rooms.at("a")):
            pass

    async with opened() as shop:
        reading = await started(read())
        await shop.test.__aexit__(None, None, None)
        await asyncio.wait_for(reading, 10)


async def m7_a_server_that_stops_ends_its_followers_so_that_their_streams_end():
    async with opened() as shop, following() as waiting, following() as later:
        ending = await started(anext(waiting, "ended"))
        ShardMiddleware(None, shop.test.shards)._end_followers()
        assert (await ending, await anext(later, "ended")) == ("ended", "ended")


async def m7_awaiting_a_follower_checks_its_cursor_and_fixes_its_start_without_waiting_for_an_entry():
    async with opened() as shop:
        log = rooms.at("a").log("chat")
        await say("a")
        news, whole = await log.follow(last=0), await log.follow()
        assert (await whole is whole, shop.test.shards._objects.requests.feeds) == (True, {})
        await say("b")
        async with aclosing(news), aclosing(whole):
            cursor, text = await anext(whole)
            assert (text, await texts(await whole, 1), await texts(news, 1)) == ("a", ["b"], ["b"])
        with raises(NotRun, "INVALID_FIELD", "after"):
            await log.follow(after="nonsense")
        await run(lambda room: room.delete())
        with raises(CursorLost, "OBJECT_DELETED"):
            await log.follow(after=cursor)


async def m7_a_loop_that_breaks_ends_its_follower():
    async with opened() as shop:
        await say("a")
        async for _ in rooms.at("a").log("chat").follow():
            break
        await idle()
        assert not shop.test.shards._objects.requests.feeds


def following_pages(of=object, **options):
    return aclosing(rooms.at("a").log("chat", of).follow_pages(**options))


async def next_page(follower):
    page = await anext(follower)
    return [text for _, text in page.entries], page.cursor.number, page.caught_up


async def m7_a_follower_knows_when_it_has_caught_up_though_the_log_keeps_growing():
    async with opened(), following_pages() as follower:
        await say(*range(FOLLOW_PAGE + 1))
        assert await next_page(follower) == (list(range(FOLLOW_PAGE)), FOLLOW_PAGE, False)

        await say(*range(2 * FOLLOW_PAGE))
        for _ in range(2):
            _, number, has_caught_up = await next_page(follower)
            assert has_caught_up and FOLLOW_PAGE < number <= 3 * FOLLOW_PAGE


async def m7_a_follower_whose_goal_was_deleted_catches_up_and_then_waits_for_appends():
    async with opened() as shop, following_pages() as follower:
        await say(*range(FOLLOW_PAGE + 1))
        assert (await next_page(follower))[1:] == (FOLLOW_PAGE, False)
        await run(lambda room: room.log("chat").delete(FOLLOW_PAGE + 1))
        assert await next_page(follower) == ([], FOLLOW_PAGE, True)

        coming = await started(next_page(follower))
        await say("a")
        assert await coming == (["a"], FOLLOW_PAGE + 2, True)
        assert shop.sent("follow")[-1]["wait"]


async def m7_a_follower_does_not_catch_up_by_an_empty_answer_from_before_it_began():
    async with opened() as shop, following_pages() as early, following_pages() as late:
        await say(*range(FOLLOW_PAGE + 1))
        cursor = (await anext(early)).cursor
        await run(lambda room: room.log("chat").delete(FOLLOW_PAGE + 1))
        shop.holding.add("follow")
        asking = await started(next_page(early))
        asked = await shop.held()
        shop.holding.clear()

        await say("a")
        assert (await next_page(late))[1:] == (FOLLOW_PAGE, False)
        joining = await started(next_page(late))
        shop.shards._objects.store.receive({"type": "appended", "to": asked["line"], "cursor": cursor, "entries": []})
        assert await joining == await asking == (["a"], FOLLOW_PAGE + 2, True)


async def m7_the_first_page_comes_at_once_and_an_empty_answer_gives_no_page():
    async with opened(), following_pages() as follower:
        assert await next_page(follower) == ([], 0, True)
        coming = await started(next_page(follower))
        await note.call("a", "this creates the object, and so changes the cursor")
        await idle()
        await say("a")
        assert await coming == (["a"], 1, True)


async def m7_a_follower_of_pages_begins_where_follow_would():
    async with opened():
        await say(*"abcd")
        await run(lambda room: room.log("chat").delete(4))
        async with following_pages(last=2) as tail, following_pages(last=0) as news:
            first = await anext(tail)
            assert [(cursor.number, text) for cursor, text in first.entries] == [(2, "b"), (3, "c")]
            assert first.caught_up
            assert await next_page(news) == ([], 4, True)
        async with following_pages(after=first.cursor) as resumed:
            assert await next_page(resumed) == ([], 3, True)


async def m7_followers_of_pages_share_their_first_read_but_not_a_newest_number_from_before_they_began():
    async with opened() as shop, following_pages() as one, following_pages() as other, following_pages() as late:
        await say("a")
        shop.holding.add("page")
        early = await started(asyncio.gather(next_page(one), next_page(other)))
        asked = await shop.held()
        assert (len(shop.sent("follow")), len(shop.sent("page"))) == (1, 1)

        shop.holding.clear()
        await say("b")
        assert await next_page(late) == (["a", "b"], 2, True)
        shop.pass_on(asked)
        assert await early == [(["a"], 1, False)] * 2


async def m7_awaiting_a_follower_of_pages_raises_if_the_newest_number_cannot_be_read():
    async with opened() as shop, following_pages() as follower:
        shop.holding.add("page")
        checking = asyncio.ensure_future(follower)
        shop.fail(await shop.held(), "STORE_UNAVAILABLE")
        with raises(NotRun, "STORE_UNAVAILABLE"):
            await checking


async def m7_a_page_ends_before_an_entry_that_cannot_be_decoded():
    async with opened(), following_pages(int) as follower:
        await say(1, "two", 3)
        assert await next_page(follower) == ([1], 1, False)
        with raises(ObjectError, "INVALID_STATE", "chat[2]"):
            await anext(follower)
