"""The live model and the steps of "Live objects" in tests/contract/README.md."""

import asyncio
import json
import logging

from contract_boxes import numbered
from leasehold import Live, LiveDocument

# How long a step may wait, and the moment that some steps let pass first. Both are simulated.
STEP_S = 3
MOMENT_S = 0.01
WAITING_ACTIONS = ("wait", "call", "call_existing", "drain")


class Room(Live):
    """The handlers that every scenario has. A connection's value is its `Client`."""

    async def load(self, box):
        self.boxes.marks.append("load")
        self.unsaved = []
        await self.read(box)
        for action in self.options.get("load", []):
            if action[0] == "edit":
                self.act(None, action)
            else:
                await self.boxes.act_async(box, action, None)

        self.on_end(lambda: self.boxes.marks.append("end"))
        if "tick" in self.options:
            self.spawn(self.tick())

    async def read(self, box):
        self.notes = [note for _, note in await box.log("notes").all()] + self.unsaved
        self.copy = list(box.state)

    async def tick(self):
        while True:
            await asyncio.sleep(self.options["tick"] / 1000)
            self.play(None, [["mark", "tick"], ["edit", "tick"]])

    def connect(self, connection):
        self.boxes.marks.append(f"connect {connection.value.name}")
        return self.play(connection, connection.value.script)

    def message(self, connection, data):
        return self.play(connection, json.loads(data))

    def disconnect(self, connection):
        self.boxes.marks.append(f"disconnect {connection.value.name}")
        return self.play(connection, self.options.get("disconnect", []))

    def names(self):
        return [it.value.name for it in self.connections]

    def play(self, connection, script):
        """Returns a coroutine if the script waits."""
        if any(action[0] in WAITING_ACTIONS for action in script):
            return self.play_async(connection, script)
        for action in script:
            self.act(connection, action)
        return list(self.notes)

    async def play_async(self, connection, script):
        for action in script:
            match action:
                case ["drain"]:
                    await connection.drain()
                case ["call_existing", key]:
                    await self.boxes.methods["run_existing"].call(key, [])
                case ["wait" | "call", *_]:
                    await self.boxes.act_async(self, action, script)
                case _:
                    self.act(connection, action)

    def text(self, value):
        return json.dumps(self.boxes.value(self, value))

    def act(self, connection, action):
        match action:
            case ["edit", value]:
                self.notes.append(self.boxes.value(self, value))
                self.unsaved.append(self.notes[-1])
                self.changed()
            case ["edit_copy", value]:
                self.copy.append(value)
                self.changed()
            case ["changed"]:
                self.changed()
            case ["reply", value]:
                connection.send(self.text(value))
            case ["tell", name, value]:
                for other in self.connections:
                    if other.value.name == name:
                        other.send(self.text(value))
            case ["broadcast", value]:
                self.broadcast(self.text(value))
            case ["relay", value]:
                self.broadcast(self.text(value), exclude=connection)
            case ["notes"]:
                connection.send(json.dumps(self.notes))
            case ["who"]:
                connection.send(json.dumps(self.names()))
            case ["close", code]:
                connection.close(code)
            case ["repeat", count, repeated]:
                self.play(connection, numbered(repeated, count))
            case _:
                self.boxes.act(self, action, None)


class Saving:
    def save(self, box):
        saved = self.unsaved
        self.unsaved = []
        for note in saved:
            box.log("notes").append(note)
        for action in self.options.get("save", []):
            self.act_in_save(box, action, saved)

    def act_in_save(self, box, action, saved):
        match action:
            case ["write_copy"]:
                box.state = list(self.copy)
            case ["each", inner]:
                self.boxes.run(box, [inner] * len(saved))
            case ["if_saving", note, inner]:
                self.boxes.run(box, [inner] if note in saved else [])
            case _:
                self.boxes.act(box, action, None)


class Reloading:
    async def reload(self, box):
        self.boxes.marks.append("reload")
        await self.read(box)
        await self.boxes.run_async(box, self.options["reload"])


class Listening:
    def event(self, script):
        self.play(None, script)


def shortened(text, max_length=20):
    return len(text) if len(text) > max_length else text


def describe_entry(number, entry):
    fields = entry | {"data": shortened(entry["data"], 40)}
    return " ".join([str(number), *(f"{name}={json.dumps(fields[name])}".replace('"', "") for name in sorted(fields))])


class Document(LiveDocument):
    def __init__(self):
        self.words = []

    def apply(self, update):
        for word in update.decode().split():
            if word == "!":
                self.words.clear()
            else:
                self.words.append(word)

    def snapshot(self):
        self.play(None, self.options.get("snapshot", []))
        return " ".join(self.words).encode() + b" " * self.options.get("snapshot_pad", 0)

    def is_complete(self):
        return "?" not in self.words if self.options.get("says_complete", True) else super().is_complete()

    def act(self, connection, action):
        match action:
            case ["store", value]:
                self.act(connection, ["store", value, 0])
            case ["store", value, pad]:
                update = self.boxes.value(self, value).encode()
                self.apply(update)
                self.store(update + b" " * pad)
            case ["words"]:
                connection.send(json.dumps([shortened(it) for it in self.words]))
            case _:
                super().act(connection, action)


def make_live(boxes, options):
    handlers = {Saving: options.get("save", []) is not None, Reloading: "reload" in options}
    handlers[Listening] = options.get("event", False)
    handlers[Document] = options.get("document", False)
    bases = [base for base, is_wanted in handlers.items() if is_wanted]
    model = type("Box", (*bases, Room), {"boxes": boxes, "options": options})

    times = {"idle": 200} | {it: options[it] for it in ("idle", "save_delay", "retry") if it in options}
    limit = options.get("max_message_bytes", 10_000)
    return boxes.kind.live(
        model,
        must_exist=options.get("must_exist", False),
        **({} if limit is None else {"max_message_bytes": limit}),
        **{name: ms / 1000 for name, ms in times.items()},
    )


class Client:
    """A socket in memory. Unless it `reads`, a write lasts until a step takes the message."""

    def __init__(self, name, script, reads):
        self.name, self.script, self.reads = name, script, reads
        self.to_server = asyncio.Queue()
        # `None` follows the last message.
        self.to_client = asyncio.Queue()
        self.code = self.reason = None

    async def receive(self):
        return await self.to_server.get()

    async def send(self, data):
        self.to_client.put_nowait(data)
        if not self.reads:
            await self.to_client.join()

    async def close(self, code, reason):
        self.code, self.reason = code, reason
        self.to_client.put_nowait(None)

    async def take(self):
        data = await self.to_client.get()
        self.to_client.task_done()
        return data

    async def take_all(self):
        """The messages that have arrived, and the close code if there is one. It does not wait."""
        taken = [await self.take() for _ in range(self.to_client.qsize())]
        return {"messages": [json.loads(it) for it in taken if it is not None], "code": self.code}

    async def hear(self):
        data = await self.take()
        assert data is not None, f"it is closed with {self.code}"
        return json.loads(data)


class Rooms:
    def __init__(self, test, boxes, options, caplog):
        self.test, self.boxes, self.caplog = test, boxes, caplog
        self.live = make_live(boxes, options)
        self.clients, self.routes = {}, []

    async def aclose(self):
        self.set_database("well")
        for client in self.clients.values():
            client.to_server.put_nowait(None)
        await asyncio.gather(*self.routes)

    def connect(self, name, step):
        client = self.clients[name] = Client(name, step.get("do", []), step.get("reads", True))
        self.routes.append(asyncio.create_task(self.live.accept(step.get("to", "a"), client, client)))
        return client

    def set_database(self, how):
        match how:
            case "away" | "slow" | "well":
                self.test._holder.objects.request({"type": "health", "health": how})
            case "rewound":
                self.test.shards._objects.store.cache.drop_rows()
            case _:
                raise ValueError(f"unknown state of the database: {how}")

    async def perform(self, step):
        match step:
            case {"connect": name}:
                self.connect(name, step)
            case {"join": name}:
                client = self.connect(name, step)
                client.to_server.put_nowait('[["reply", "in"]]')
                assert await client.hear() == "in"
            case {"say": name, "do": script}:
                for it in numbered(script, step["times"]) if "times" in step else [script]:
                    self.clients[name].to_server.put_nowait(json.dumps(it) + " " * step.get("pad", 0))
            case {"hear": name, "take": count}:
                return [await self.clients[name].hear() for _ in range(count)]
            case {"hear": name}:
                return await self.clients[name].hear()
            case {"heard": name}:
                return await self.clients[name].take_all()
            case {"closed": name}:
                while (data := await self.clients[name].take()) is not None:
                    assert step.get("skip"), f"it has heard {data:.100}"
                return self.clients[name].code
            case {"reason": name}:
                return self.clients[name].reason
            case {"leave": name}:
                self.clients[name].to_server.put_nowait(None)
            case {"use": key, "do": script}:
                return await self.live.use(key, lambda room: room.play(None, script))
            case {"use_who": key}:
                return await self.live.use(key, Room.names)
            case {"updates": key}:
                updates = [it async for it in self.boxes.kind.at(key).updates()]
                return [[shortened(word) for word in it.decode().split()] for it in updates]
            case {"pass": ms}:
                await asyncio.sleep(ms / 1000)
            case {"database": how}:
                self.set_database(how)
            case _:
                await asyncio.sleep(MOMENT_S)
                return await self.observe(step)
        return None

    async def observe(self, step):
        match step:
            case {"quiet": name}:
                assert self.clients[name].to_client.empty(), "it has a message, or is closed"
                return None
            case {"marked": value}:
                return self.boxes.marks.count(value)
            case {"logged": texts}:
                lines = [it.getMessage() for it in self.caplog.records if it.levelno >= logging.WARNING]
                return sum(all(text in line for text in texts) for line in lines)
            case {"entries": key}:
                return [describe_entry(*it) for it in await self.boxes.kind.at(key).log("leasehold.updates").all()]
            case {"gauges": None}:
                lines = (await self.test.shards.metrics()).splitlines()
                values = dict(line.split(" ") for line in lines if line.startswith("leasehold_objects_live_"))
                return [
                    int(values[f'leasehold_objects_live_{it}{{kind="box"}}']) for it in ("instances", "connections")
                ]
            case _:
                raise ValueError("unknown step")
