"""The ledger: the service of `make trial NAME=soak`. service.mjs is its twin, and the judge explains its effects.

A job's method misbehaves while the folder DEFECTS has a file of its name. An argument starts something else: `worker`
runs one task as a task queue does, and `crashes` and `never-listens` are bad releases. It must also run on the package
of the last release.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import leasehold
import uvicorn
from leasehold import Turn
from leasehold.asgi import ShardMiddleware
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

BLOCK_S, WAIT_S, HANG_S, KEEPALIVE_S = 0.03, 15, 3600, 2
# All alarms of jobs are set before the first is due. One that is set after a crash is new work, which is not held.
ALARM_S, JOB_ALARM_S = 1, 10
# How long an attempt takes, by the last digit of its post's id. The longest outlasts a stop.
ATTEMPT_S = (0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 5, 5, 5, 20)
TASK = ("sh", "-c", "echo the task has begun; exec sleep 4")


def initial() -> dict:
    return {"checksum": 0, "armed": []}


def book(turn: Turn[dict], id: str, cause: str) -> int:
    turn.state["checksum"] = (turn.state["checksum"] * 31 + int(id[:6], 16)) % 1_000_003
    return turn.log("effects").append([id, cause, time.time_ns() // 1_000_000])


def is_defective(method: str) -> bool:
    return Path(os.environ["DEFECTS"], method).exists()


def crash_if_defective(method: str) -> None:
    if is_defective(method):
        print("the ledger crashes", flush=True)
        os._exit(137)


def set_alarm(turn: Turn[dict], id: str) -> None:
    """It leaves a pending alarm alone, so that one that is lost stays lost."""
    if not turn.state["armed"]:
        turn.alarm = turn.now() + timedelta(seconds=JOB_ALARM_S if turn.key.startswith("arm_crash") else ALARM_S)
    turn.state["armed"].append(id)


async def ring(kind: leasehold.Kind, key: str, cause: str) -> None:
    crash_if_defective(cause)
    async with kind.open(key) as turn:
        for id in turn.state["armed"]:
            book(turn, id, cause)
        turn.state["armed"] = []


accounts = leasehold.Kind("account", initial=initial, on_alarm=lambda key: ring(accounts, key, "arm"))
jobs = leasehold.Kind("job", initial=initial, on_alarm=lambda key: ring(jobs, key, "arm_crash"))


@accounts.method
def post(turn: Turn[dict], id: str, method: str, to: list[str], due_ms: int | None, memo: str) -> int:
    turn.state["memo"] = memo
    for key in to:
        turn.send(METHODS[method], key, id, at=due_ms and datetime.fromtimestamp(due_ms / 1000, UTC))
    return book(turn, id, "post")


@accounts.method
def receive(turn: Turn[dict], id: str) -> None:
    book(turn, id, "receive")


@jobs.method
def block(turn: Turn[dict], id: str) -> None:
    time.sleep(BLOCK_S * is_defective("block"))
    book(turn, id, "block")


@jobs.method
async def wait(turn: Turn[dict], id: str) -> None:
    await asyncio.sleep(WAIT_S * is_defective("wait"))
    book(turn, id, "wait")


@jobs.method
def hang(turn: Turn[dict], id: str) -> None:
    if is_defective("hang"):
        print("the ledger hangs", flush=True)
        time.sleep(HANG_S)
    book(turn, id, "hang")


@jobs.method
def crash(turn: Turn[dict], id: str) -> None:
    crash_if_defective("crash")
    book(turn, id, "crash")


def by_task(kind: leasehold.Kind, cause: str) -> leasehold.Method:
    """A method that has its effect at the end of a task."""

    def end(turn: Turn[dict], id: str) -> None:
        book(turn, id, cause)

    step, then = kind.method(name="step")(book), kind.method(name="end")(end)

    @kind.task(name=cause, tries=100, then=then)
    async def run(task: leasehold.Task, id: str) -> str:
        crash_if_defective(cause)
        await task.call(step, id, f"attempt {task.attempt} began")
        if id.endswith("0") and not task.may_have_begun:
            raise RuntimeError("this task needs a second try")
        await asyncio.sleep(ATTEMPT_S[int(id[-1], 16)])
        await task.call(step, id, f"attempt {task.attempt} ended")
        return id

    @kind.method(name=cause)
    def start(turn: Turn[dict], id: str) -> None:
        run.start(turn, id)

    return start


METHODS = {"receive": receive, "block": block, "wait": wait, "hang": hang, "crash": crash}
METHODS |= {name: kind.method(name=name)(set_alarm) for name, kind in (("arm", accounts), ("arm_crash", jobs))}
METHODS |= {name: by_task(kind, name) for name, kind in (("task", accounts), ("task_crash", jobs))}


async def post_by_call(request: Request) -> Response:
    id, key, *rest = await request.json()
    return JSONResponse(await post.call(key, id, *rest, idempotency_key=id))


async def post_by_block(request: Request) -> Response:
    id, key, *rest = await request.json()
    async with accounts.open(key, idempotency_key=id) as turn:
        if not turn.repeated:
            turn.result = post.function(turn, id, *rest)
    return JSONResponse(turn.result)


async def post_after_task(request: Request) -> Response:
    await asyncio.to_thread(subprocess.run, TASK, check=True)
    return await post_by_call(request)


async def stall(request: Request) -> Response:
    print("the ledger stalls", flush=True)
    time.sleep(int(request.path_params["seconds"]))  # noqa: ASYNC251
    return JSONResponse(None)


async def follow(request: Request) -> Response:
    """A line for each entry. Empty lines tell a quiet log from a dead connection."""
    entries = aiter(accounts.at(request.path_params["key"]).log("effects").follow(after=request.headers.get("After")))

    async def lines() -> AsyncIterator[str]:
        coming = asyncio.ensure_future(anext(entries, None))
        try:
            while True:
                await asyncio.wait([coming], timeout=KEEPALIVE_S)
                if not coming.done():
                    yield "\n"
                elif coming.result() is None:
                    return
                else:
                    cursor, value = coming.result()
                    yield json.dumps({"cursor": cursor, "number": cursor.number, "value": value}) + "\n"
                    coming = asyncio.ensure_future(anext(entries, None))
        except leasehold.CursorLost as error:
            yield json.dumps({"lost": error.code}) + "\n"
        except leasehold.NotRun as error:
            print(f"a follower could not begin: {error}", flush=True)
        finally:
            coming.cancel()

    return StreamingResponse(lines())


def join() -> leasehold.Shards:
    if service := os.environ.get("OTHER_SERVICE"):
        return leasehold.join(service=service)
    return leasehold.join(kinds=[accounts, jobs], service="ledger")


def application() -> Starlette:
    posts = {"/calls/{key}": post_by_call, "/blocks/{key}": post_by_block, "/tasks/{key}": post_after_task}
    routes = [Route(path, it, methods=["POST"]) for path, it in (posts | {"/stalls/{seconds}": stall}).items()]
    app = Starlette(routes=[*routes, Route("/logs/{key}", follow)])
    app.add_middleware(ShardMiddleware, shards=join())
    return app


def work(id: str, key: str, *rest: object) -> None:
    """As Celery does, it lets the running task end at SIGTERM. That signal would kill the task's own process."""
    signal.signal(signal.SIGTERM, lambda *_: print("the worker waits for its task", flush=True))
    with leasehold.connect(kinds=[accounts]):
        subprocess.run(TASK, check=True)
        post.call_blocking(key, id, *rest, idempotency_key=id, timeout=10)


async def run_bad_release(release: str) -> None:
    async with join() as shards:
        if release == "crashes":
            os._exit(1)
        await shards.run_until_signal()


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            signal.signal(signal.SIGUSR2, lambda *_: os.write(1, b"the ledger got SIGUSR2\n"))
            host, port = os.environ["HOST"], int(os.environ["PORT"])
            uvicorn.run(application(), host=host, port=port, log_level="warning", ws="none")
        case ["worker", task]:
            work(*json.loads(task))
        case [release]:
            asyncio.run(run_bad_release(release))
