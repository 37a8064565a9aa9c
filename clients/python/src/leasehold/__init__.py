"""Own shards in an asyncio service.

    async with leasehold.join("m1:7470", address="10.0.0.7:8080", store="postgres://app@db/shop") as shards:
        carts = shards.objects("cart", initial=dict)
        async with carts.open("tenant-42") as cart:  # or raises NotMine
            cart.state["tea"] = 2  # stored when the block ends

With methods, any process can call an object:

    carts = leasehold.Kind("cart", initial=dict)

    @carts.method
    def add(cart: Turn[dict[str, int]], item: str) -> None:
        cart.state[item] = cart.state.get(item, 0) + 1

    await add.call("tenant-42", "tea")  # after `join(…, kinds=[carts])`, or `connect` in a worker

With a handler, you keep the state in your own storage:

    async with leasehold.join("m1:7470", address="10.0.0.7:8080", handler=Carts()) as shards:
        async with shards.enter("tenant-42") as cart:  # or raises NotMine
            await cart.state.add(item, cart.epoch)

`leasehold.asgi` has middleware for web services, and `leasehold.testkit` tests a service without a cluster.
"""

from ._core.errors import Fenced, InvalidOption, LeaseholdError, LeaseOver, Lost, Over, QuotaError
from ._core.not_mine import NotMine, Owner
from ._core.quotas import Quotas, Reservation
from ._entry import Entry
from ._handler import Handler
from ._lease import Lease
from ._objects.caller.feeds import Cursor, Follower, LogPage, PageFollower
from ._objects.caller.output import OutputEnd, OutputEvent, OutputItem, OutputReader, OutputRestart
from ._objects.caller.remote import RemoteLog, RemoteMap, RemoteObject
from ._objects.caller.task import Task
from ._objects.definitions.handle import Objects
from ._objects.definitions.kind import Kind
from ._objects.definitions.method import Method, MethodWithRefusal
from ._objects.definitions.table import Table
from ._objects.definitions.task import TaskDefinition, TaskFailure
from ._objects.definitions.task_with_output import TaskWithOutput
from ._objects.errors import (
    AttemptEnded,
    ConstraintViolated,
    CursorLost,
    MethodError,
    NotFound,
    NotRun,
    ObjectError,
    OutcomeUnknown,
    Rejected,
    ResultErased,
    TableUnavailable,
)
from ._objects.live.connection import Connection
from ._objects.live.handle import LiveObjects
from ._objects.live.model import Live, LiveDocument
from ._objects.live.sockets import Socket
from ._objects.owner.entries import Log, Map
from ._objects.owner.turn import Turn
from ._objects.released_paths import keep_released_paths as _keep_released_paths
from ._objects.values.codec import Codec
from ._options import Options, WorkerOptions
from ._shards import Shards, join
from ._worker import Worker, connect

__all__ = [
    "AttemptEnded",
    "Codec",
    "Connection",
    "ConstraintViolated",
    "Cursor",
    "CursorLost",
    "Entry",
    "Fenced",
    "Follower",
    "Handler",
    "InvalidOption",
    "Kind",
    "Lease",
    "LeaseOver",
    "LeaseholdError",
    "Live",
    "LiveDocument",
    "LiveObjects",
    "Log",
    "LogPage",
    "Lost",
    "Map",
    "Method",
    "MethodError",
    "MethodWithRefusal",
    "NotFound",
    "NotMine",
    "NotRun",
    "ObjectError",
    "Objects",
    "Options",
    "OutcomeUnknown",
    "OutputEnd",
    "OutputEvent",
    "OutputItem",
    "OutputReader",
    "OutputRestart",
    "Over",
    "Owner",
    "PageFollower",
    "QuotaError",
    "Quotas",
    "Rejected",
    "RemoteLog",
    "RemoteMap",
    "RemoteObject",
    "Reservation",
    "ResultErased",
    "Shards",
    "Socket",
    "Table",
    "TableUnavailable",
    "Task",
    "TaskDefinition",
    "TaskFailure",
    "TaskWithOutput",
    "Turn",
    "Worker",
    "WorkerOptions",
    "connect",
    "join",
]

_keep_released_paths(Codec, Cursor, Follower, Kind, Log, Map, Method, Objects, RemoteLog, RemoteMap, RemoteObject, Turn)
