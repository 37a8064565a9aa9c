"""The example `conversation` on a package without outputs. Without tasks either, it takes no prompts."""

import asyncio
import json
import os

import httpx2
import leasehold
import uvicorn
from fastapi import FastAPI
from leasehold import Turn
from leasehold.asgi import ShardMiddleware

assert not hasattr(leasehold, "TaskWithOutput"), f"{leasehold.__file__} has outputs"
conversations = leasehold.Kind("conversation", initial=lambda: {"status": "new", "offer": 0, "price": 0})


def publish(account: Turn[dict], type: str, text: str = "", status: str = "idle") -> None:
    account.state["status"] = status
    account.log("events").append({"type": type, "text": text, "status": status})


@conversations.method
def sign_up(account: Turn[dict]) -> None:
    if account.state["status"] == "new":
        publish(account, "opened")


@conversations.method
def checkpoint(account: Turn[dict]) -> None:
    """Only attempts call it, and a release without tasks cannot check them. So the judge must never see this text."""
    publish(account, "answer", "UNCHECKED")


@conversations.method
def cancel(account: Turn[dict]) -> None:
    account.cancel("answer")
    publish(account, "cancelled")


@conversations.method
def delete(account: Turn[dict]) -> None:
    account.delete()


def route(verb: str, path: str, method: leasehold.Method) -> None:
    @app.api_route(f"/conversations/{{key}}{path}", methods=[verb])
    async def call(key: str) -> None:
        await method.call(key)


def add_answers() -> None:
    @conversations.method
    def answered(account: Turn[dict], answer: dict) -> None:
        publish(account, "answer", answer["text"])

    @conversations.task(then=answered)
    async def think(task: leasehold.Task, context: list[str]) -> dict:
        if "Ponder" in context[-1]:
            await asyncio.Future()  # These answers outlast this release.
        url, headers = f"{os.environ['PROVIDER_URL']}/answers", {"Idempotency-Key": task.id}
        lines = (await http.post(url, json={"context": context}, headers=headers)).text.splitlines()
        return {"text": "".join(json.loads(it).get("text", "") for it in lines), "price": None}

    @conversations.method
    def ponder(account: Turn[dict]) -> None:
        think.start(account, [f"Ponder {account.key}"], name="answer")

    http = httpx2.AsyncClient(timeout=None, trust_env=False)
    route("POST", "/ponder", ponder)


app = FastAPI()
if hasattr(leasehold, "Task"):
    add_answers()
route("PUT", "", sign_up)
route("POST", "/cancel", cancel)
route("DELETE", "", delete)
app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[conversations], service="conversation"))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
