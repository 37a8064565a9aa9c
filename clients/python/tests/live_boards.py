"""A live board for the tests of live objects, and a database that can refuse or hold back requests."""

import asyncio
from contextlib import asynccontextmanager

from leasehold import Kind, Live
from leasehold.testkit import TestShards
from support import PATIENCE_S
from tapped_link import TappedLink


class Board(Live):
    """Its notes are a log. It answers `?` with its notes. Any other message is a note, which all connections get."""

    marks: list

    async def load(self, board):
        self.marks.append("load")
        self.notes = [note for _, note in await board.log("notes").all()]
        self.unsaved = []
        self.on_end(lambda: self.marks.append("end"))

    def save(self, board):
        self.marks.append("save")
        for note in self.unsaved:
            board.log("notes").append(note)
        self.unsaved = []

    def connect(self, connection):
        self.marks.append(f"connect {connection.value}")

    def message(self, connection, data):
        if data == "?":
            connection.send(" ".join(self.notes))
        else:
            self.add(data)

    def disconnect(self, connection):
        self.marks.append(f"disconnect {connection.value}")

    def add(self, note):
        self.notes.append(note)
        self.unsaved.append(note)
        self.changed()
        self.broadcast(note)


class Database:
    """Stands before the testkit's database. `refusals` has an error code for each type of request that must fail."""

    def __init__(self, test):
        self.requests, self.refusals, self.held = [], {}, None
        self.link = TappedLink(test, self.handle)

    def handle(self, line):
        self.requests.append(line)
        if code := self.refusals.get(line["type"]):
            self.link.refuse(line, code, "postgres://secret is away")
        elif line["type"] == "commit" and self.held is not None:
            self.held.append(line)
        else:
            self.link.pass_on(line)

    def sent(self, request):
        return [line for line in self.requests if line["type"] == request]

    def hold_commits(self):
        self.held = []

    def answer_commits(self):
        held, self.held = self.held or [], None
        for line in held:
            self.link.pass_on(line)

    def notes(self, key="a"):
        notes = []
        request = {"type": "page", "kind": "board", "key": key, "log": "notes", "limit": 1000, "timeout_ms": 1000}
        after = 0
        while entries := self.link.ask(request | {"after": after})["entries"]:
            notes += [text[1:-1] for _, text in entries]
            after = entries[-1][0]
        return notes


class World:
    def __init__(self, model, options):
        self.marks = []
        self.kind = Kind("board", initial=list)
        self.live = self.kind.live(type(model.__name__, (model,), {"marks": self.marks}), **options)

    def connect(self, name, key="a"):
        return self.test.connect(self.live, key, name)

    async def join(self, name, key="a"):
        """A client whose `connect` has run."""
        client = self.connect(name, key)
        client.send("?")
        await client.receive()
        return client

    async def names(self, key="a"):
        return await self.live.use(key, lambda board: [it.value for it in board.connections])

    async def gauge(self, name):
        lines = (await self.test.shards.metrics()).splitlines()
        return int(next(it for it in lines if it.startswith(f"leasehold_objects_{name} ")).split()[1])


@asynccontextmanager
async def boards(model=Board, *, grace=2 * PATIENCE_S, patience=PATIENCE_S, **options):
    world = World(model, options)
    async with TestShards(shard_count=1, kinds=[world.kind], grace=grace) as world.test:
        world.lease = await world.test.assign(0)
        world.database = Database(world.test)
        try:
            async with asyncio.timeout(patience):
                yield world
        finally:
            world.database.refusals.clear()
            world.database.answer_commits()


async def settle():
    """Gives work that wrongly does not wait the iterations to run."""
    for _ in range(50):
        await asyncio.sleep(0)


async def rest_of(client):
    """The client's unread messages, and its close code."""
    code, messages = await client.closed(), []
    while True:
        try:
            messages.append(await client.receive())
        except ConnectionError:
            return messages, code


async def is_quiet(client):
    receiving = asyncio.create_task(client.receive())
    await settle()
    return receiving.cancel()
