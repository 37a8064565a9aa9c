"""The application that the conformance suite of objects drives. app.mjs and app.rs are its twins.

Its one argument is JSON. Times are seconds, perhaps with a fraction.
  always    managers, name, store, grace
  optional  namespace, store_timeout, cache_objects, cache_bytes, cache_idle, max_alarms, stall_timeout (not in Rust),
            stop_drain, via (as in `join`), advertise (the address that it gives as its own), tables (see people.py),
            own_transaction (only in Python: a database's URL, for own_transaction.py)
  a worker  managers, `worker: true`, and store or secret_file; optional: namespace, via. It uses `connect` instead of
            `join`, and serves only /call, /ask, /bytes, /keys and /follow.

It listens on a free port of 127.0.0.1, and joins with that address as the service `objects`, without a handler. If it
cannot, it prints the error and exits with 1. Its middleware has no key. On SIGTERM it leaves, and ends.

It prints each event as one line, such as `event begun a`:
  joined ADDRESS   it has joined or connected, and serves there
  begun TAG        the block of a turn with a `tag` has made its changes
  alarm KEY        a counter's `on_alarm` was called
  ran TAG          a turn of a room has reached the step `say`
  reading KEY      the read of /read_here has begun
  error TEXT       /call, /open or /ask passes on an error of objects, whose whole text (as for a log) this is

Kind `counter` is `{"n": 0, "text": ""}` at first. A row whose `n` is no integer cannot be decoded. Its `on_alarm`
prints its event, waits while the file `hold-KEY` exists, fails if `fail-KEY` exists, and then adds 1 to `n` in a turn.
If `crash-KEY` exists, that turn sets the alarm to now instead, and the process ends. `exit-KEY` calls Python's `sys.exit`.
Files are in the working folder, and a wait looks every 10 ms. Kind `blob` is bytes, empty at first, and has no alarms.

Each POST has a JSON body with `key`. `NotMine` and the errors of objects get the responses that the package gives them.
  POST /turn     One turn of a counter. It answers its result, `{"n": N, "alarm": MS or null, "padding": "…"}`, with `n`
                 and the alarm as they are after the changes. `once` is the idempotency key. The other fields are optional
                 too, and are the steps of the block, in this order:
                   add: N          adds to `n`
                   text: S         sets `text` to S, `repeat` times (default 1)
                   alarm: MS       sets the alarm, in Unix milliseconds; 0 clears it
                   delete: true    deletes the object; the result then does not matter
                   erase: true     erases it
                   tag: TAG        prints its event, and waits while the file `hold-TAG` exists. Where a block can ignore
                                   its cancellation, it does, and goes on waiting.
                   nested: KEY     adds 1 to that counter in a turn, and passes the error on
                   fail: true      fails with an error of its own, which is answered with 418
                   padding: N      the result's `padding` is N times "x" (default 0)
  POST /same_turn  The same as /turn.
  POST /read     A counter's state. Where `read` returns something that can be changed, it then changes that.
  POST /watch    A stream with `n` and a newline for each state of a counter. After each it waits while `hold-watch-KEY`
                 exists. The stream ends when the watch does.
  POST /blob     Appends `bytes`, a list of numbers, to a blob in a turn. It answers the whole blob as such a list.
  POST /profile  See profiles.py. The option `release` chooses one of its releases, by default 1.
  POST /person   See people.py.
  GET /held      `[[SHARD, EPOCH], …]`, from `shards.held()`
  GET /metrics   `shards.metrics()`

Kind `room` is a `Kind`, and `{"n": 0}` at first.
Its `on_alarm` calls `run` of its own key with `[["append", "log", "alarm"]]`.
  add(by)            Not async. `by` is an integer, and is checked. It adds that to `n`, and returns `n`.
  run(steps)         Not async. It takes a list of steps in order, and returns the list of their values.
  run_async(steps)   The same, and async.
  newer(steps)       As `run`. Only a process with `release` 2 or higher serves it, but each can send to it.
  existing(steps)    As `run`, and its object must exist.
  reverse(bytes)     Appends them to the log `bytes`, and returns them reversed.

A step is a list. Its value is null unless it has `->`. It passes every error on. FORM is "log" or "map", AT is a number
or a key, and RANGE is an object with any of `after`, `before`, `limit` and, for a page, `reverse`.
MS is Unix milliseconds.
  ["add", N] -> n
  ["append", NAME, VALUE] -> its number
  ["last", NAME] -> the log's last number
  ["put", FORM, NAME, AT, VALUE]
  ["remove", FORM, NAME, AT]
  ["send", METHOD, KEY, STEPS]          METHOD is run, run_async, newer or existing
  ["timer", METHOD, KEY, STEPS, WHEN]   WHEN has `at` (MS) or `after` (milliseconds), and perhaps `name`. `after` counts
                                        from the turn's `due` if it has one, and is otherwise the package's own delay.
  ["start", TASK, TAG]                  see tasks.py
  ["cancel", NAME]
  ["due"] -> MS or null
  ["alarm", MS]
  ["delete"]
  ["erase"]
  ["text", N] -> N times "x"
  ["times", N, STEP] -> the last value  STEP is none of the async ones
  ["say", TAG]                          prints its event
  ["reject", CODE]                      refuses on purpose, with that code and the message "no"
  ["fail", TAG]                         if the file `fail-TAG` exists, fails with "planned failure" and a cause
  ["block", N]                          blocks its thread for N milliseconds
  ["crash", TAG]                        if the file `crash-TAG` exists, ends the process at once
Only in run_async and /open:
  ["get", FORM, NAME, AT] -> the value or null
  ["page", FORM, NAME, RANGE] -> [[AT, VALUE], …]
  ["trim", FORM, NAME, RANGE] -> how many the range delete has removed
  ["hold", TAG]                         prints `begun TAG`, and waits while the file `hold-TAG` exists
  ["call", KEY]                         calls `add` of that room with 1, which a turn must not do
  ["ask", KEY] -> `n` of that room, read through its owner

  POST /call     Calls `method` with the list `args`, and answers the result. If that is `add` with one integer, it uses
                 the definition, and otherwise the name and plain JSON. Optional: `once` (the idempotency key),
                 `timeout`, and `blocking` (only Python heeds it, and calls from a thread). With `enter: KEY`, the request
                 first enters that key's shard, takes the step `hold` with `tag`, and then calls, before it leaves.
                 With `next: KEY`, it enters that key's shard after the call, and passes a refusal on.
  POST /open     Takes `steps` in a turn of `open`, and answers their values. No test has it fail or reject.
  POST /read_here  The state from `read`, which works only at the owner.
  POST /ask      Reads through the owner. It answers the value of `step`, a `get` or a `page`; without one, the state.
  POST /bytes    Calls `reverse` with `bytes`, a list of numbers. It answers the result and the first entry as such lists.
  POST /keys     A page of the rooms' keys, by `limit` and the optional `after`.
  POST /follow   Follows `log` through the owner, with the optional `after` and `last`. It sends the head at once, and a
                 line of JSON for each entry: `[CURSOR, NUMBER, VALUE]`. Without `log` it watches, and each line is a
                 state. After each line it waits while `hold-TAG` exists, if it has a `tag`. An error, also at the start,
                 ends the stream with the line `{"error": CODE}`. When the caller leaves, the follower ends.
"""

import asyncio
import contextlib
import json
import os
import socket
import sys
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Any

import leasehold
import rooms
import tasks
import uvicorn
from events import PlannedFailure, log, released
from leasehold.asgi import ShardMiddleware
from people import People
from profiles import profile_endpoint
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

UNIX_EPOCH, MILLISECOND = datetime.fromtimestamp(0, UTC), timedelta(milliseconds=1)


def decode(state: Any) -> Any:
    if not isinstance(state["n"], int):
        raise TypeError("n is no integer")
    return state


async def on_alarm(key: str) -> None:
    log("alarm", key)
    await released(key)
    if os.access(f"fail-{key}", os.F_OK):
        raise PlannedFailure from OSError("planned cause")
    if os.access(f"exit-{key}", os.F_OK):
        sys.exit(3)
    if os.access(f"crash-{key}", os.F_OK):
        async with counters.open(key) as counter:
            counter.alarm = counters.now()
        os._exit(3)
    async with counters.open(key) as counter:
        counter.state["n"] += 1


async def block(counter: Any, steps: dict[str, Any]) -> dict[str, Any]:
    counter.state["n"] += steps.get("add", 0)
    if "text" in steps:
        counter.state["text"] = steps["text"] * steps.get("repeat", 1)
    if "alarm" in steps:
        counter.alarm = UNIX_EPOCH + steps["alarm"] * MILLISECOND if steps["alarm"] else None
    if steps.get("delete"):
        counter.delete()
    if steps.get("erase"):
        counter.erase()
    if "tag" in steps:
        log("begun", steps["tag"])
        with contextlib.suppress(asyncio.CancelledError):
            await released(steps["tag"])
        await released(steps["tag"])
    if "nested" in steps:
        async with counters.open(steps["nested"]) as other:
            other.state["n"] += 1
    if steps.get("fail"):
        raise PlannedFailure
    alarm = counter.alarm and (counter.alarm - UNIX_EPOCH) // MILLISECOND
    return {"n": counter.state["n"], "alarm": alarm, "padding": "x" * steps.get("padding", 0)}


async def turn(request: Request) -> Response:
    steps = await request.json()
    try:
        async with counters.open(steps["key"], idempotency_key=steps.get("once")) as counter:
            if not counter.repeated:
                counter.result = await block(counter, steps)
    except PlannedFailure:
        return Response(status_code=418)
    return JSONResponse(counter.result)


async def read(request: Request) -> Response:
    state = await counters.read((await request.json())["key"])
    response = JSONResponse(state)
    state["n"] = -1
    return response


async def watch(request: Request) -> Response:
    async def lines(key: str) -> AsyncIterator[str]:
        async for state in counters.watch(key):
            yield f"{state['n']}\n"
            await released(f"watch-{key}")

    return StreamingResponse(lines((await request.json())["key"]))


async def blob(request: Request) -> Response:
    body = await request.json()
    async with blobs.open(body["key"]) as blob:
        blob.state += bytes(body["bytes"])
    return JSONResponse(list(blob.state))


async def held(_: Request) -> Response:
    return JSONResponse([(lease.shard, lease.epoch) for lease in shards.held()])


async def metrics(_: Request) -> Response:
    return Response(await shards.metrics())


async def serve(app: Starlette, member: contextlib.AbstractAsyncContextManager[object]) -> None:
    async with member:
        log("joined", address)
        await uvicorn.Server(uvicorn.Config(app, log_level="warning")).serve([listener])


async def pass_on(_: Request, error: Any) -> Response:
    """What the middleware does in an executor."""
    return Response(error.body, error.status, error.headers)


options = json.loads(sys.argv[1])
alarm_options = {"max_alarms": options.pop("max_alarms")} if "max_alarms" in options else {}
managers, release = options.pop("managers"), options.pop("release", 1)
listener = socket.create_server(("127.0.0.1", 0))
listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
address = f"127.0.0.1:{listener.getsockname()[1]}"
tasks.define()
kinds = [rooms.of_release(release)]
people = People(options.pop("tables")) if "tables" in options else None
if "own_transaction" in options:
    # Importing asyncpg would delay the start of every other process.
    from own_transaction import PeopleWithOwnTransaction

    people = PeopleWithOwnTransaction(options.pop("own_transaction"))
if people:
    kinds.append(people.kind)
    rooms.ROUTES.append(people.route())
if options.pop("worker", False):
    app = Starlette(routes=rooms.ROUTES, exception_handlers={leasehold.ObjectError: pass_on})
    sys.exit(asyncio.run(serve(app, leasehold.connect(managers, kinds=kinds, **options))))

shards = leasehold.join(managers, address=options.pop("advertise", address), service="objects", kinds=kinds, **options)
counters = shards.objects(
    "counter",
    initial=lambda: {"n": 0, "text": ""},
    codec=leasehold.Codec(encode=dict, decode=decode),
    on_alarm=on_alarm,
    **alarm_options,
)
blobs = shards.objects("blob", initial=bytes, codec=leasehold.Codec(encode=bytes, decode=bytes))
routes = [Route(f"/{it.__name__}", it, methods=["GET", "POST"]) for it in (turn, read, watch, blob, held, metrics)]
routes.append(Route("/same_turn", turn, methods=["POST"]))
app = Starlette(routes=[*routes, *rooms.ROUTES, Route("/profile", profile_endpoint(shards, release), methods=["POST"])])
app.state.shards = shards
app.add_middleware(ShardMiddleware, shards=shards)
asyncio.run(serve(app, shards))
