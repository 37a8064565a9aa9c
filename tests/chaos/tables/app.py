"""The application of `make demo NAME=tables`. `POST /KIND/KEY` counts a visit of an object.

A `counter` has no table. An `issue` inserts into `worklog`. A `person` has a derived row in `members`, but only in the
release that has the argument `with-members`.
"""

import os
import sys
from dataclasses import dataclass

import leasehold
import uvicorn
from leasehold.asgi import ShardMiddleware
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route


@dataclass
class Visited:
    visits: int = 0


@dataclass
class Member:
    email: str
    visits: int


@dataclass
class Work:
    issue: str


worklog = leasehold.Table("public.worklog", Work)
counters = leasehold.Kind("counter", initial=Visited)
issues = leasehold.Kind("issue", initial=Visited, inserts=[worklog])
people = leasehold.Kind("person", initial=Visited)

if "with-members" in sys.argv:

    @people.table("public.members", key="person")
    def member(key: str, person: Visited) -> Member:
        return Member(f"{key}@example.org", person.visits)


def visit(turn: leasehold.Turn[Visited]) -> int:
    turn.state.visits += 1
    return turn.state.visits


def log_work(issue: leasehold.Turn[Visited]) -> int:
    issue.insert(worklog, Work(issue.key))
    return visit(issue)


METHODS = {"counter": counters.method(visit), "issue": issues.method(log_work), "person": people.method(visit)}


async def respond(request: Request) -> JSONResponse:
    return JSONResponse(await METHODS[request.path_params["kind"]].call(request.path_params["key"]))


shards = leasehold.join(kinds=[counters, issues, people])
app = ShardMiddleware(Starlette(routes=[Route("/{kind}/{key}", respond, methods=["POST"])]), shards)
uvicorn.run(app, host=os.environ["HOST"], port=int(os.environ["PORT"]), log_level="warning")
