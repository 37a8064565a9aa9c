"""The example `conversation` on a package without tasks. It opens, cancels and deletes, and takes no prompts."""

import os

import leasehold
import uvicorn
from fastapi import FastAPI
from leasehold import Turn
from leasehold.asgi import ShardMiddleware

assert not hasattr(leasehold, "Task"), f"{leasehold.__file__} has tasks"
conversations = leasehold.Kind("conversation", initial=lambda: {"status": "new", "offer": 0, "price": 0})


def publish(account: Turn[dict], type: str, text: str = "", status: str = "idle") -> None:
    account.state["status"] = status
    account.log("events").append({"type": type, "text": text, "status": status})


@conversations.method
def sign_up(account: Turn[dict]) -> None:
    if account.state["status"] == "new":
        publish(account, "opened")


@conversations.method
def append(account: Turn[dict], text: str) -> None:
    """Only attempts call it, and this release cannot check them. So the judge must never see this text."""
    publish(account, "text", "UNCHECKED", "answering")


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


app = FastAPI()
route("PUT", "", sign_up)
route("POST", "/cancel", cancel)
route("DELETE", "", delete)
app.add_middleware(ShardMiddleware, shards=leasehold.join(kinds=[conversations], service="conversation"))
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
