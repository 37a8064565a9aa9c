"""N7 as a seeded property, and the mistakes of a document that the contract cannot make. `SEEDS=N` tries more seeds."""

import asyncio
import os
import random
from contextlib import suppress

import pytest
from leasehold import InvalidOption, Kind, LiveDocument, ObjectError
from leasehold._objects.caller.remote import RemoteEntries
from live_boards import World, boards, rest_of
from simulated_clock import simulate_time

PART_BYTES = 512 * 1024
UPDATE_SIZES = [1, 1, 1, 100, 100, 100, 20_000, 20_000, PART_BYTES - 4, PART_BYTES - 3, 2_200_000, 4_300_000]
SNAPSHOT_SIZES = [1, 600_000, 1_100_000]
STEPS = 160
# One typed character is an update of about this size in Yjs.
KEYSTROKE = bytes(25)
NOISE = random.Random(0).randbytes(max(UPDATE_SIZES) + 256)
# The clock is simulated, so a sleep ends only when nothing else can run.
MOMENT_S = 0.001


class Pieces:
    """All updates and snapshots of one run. The first byte of each is its id. A document is the ids of its updates."""

    def __init__(self):
        self._made = []

    def make(self, size, snapshot_of=None):
        number = len(self._made)
        piece = bytes([number]) + NOISE[number : number + size - 1]
        self._made.append((piece, snapshot_of or bytes([number])))
        return piece

    def ids_in(self, piece):
        made, ids = self._made[piece[0]]
        is_whole = piece == made
        assert is_whole, f"piece {piece[0]} has changed"
        return ids


class Editor(LiveDocument):
    """Each of its messages is the whole document."""

    def __init__(self):
        self.ids = b""

    def apply(self, update):
        self.ids += self.pieces.ids_in(update)

    def snapshot(self):
        return self.pieces.make(self.chance.choice(SNAPSHOT_SIZES), self.ids)

    def is_complete(self):
        return True

    def connect(self, connection):
        connection.send(self.ids)

    def message(self, connection, data):
        self.apply(data)
        self.store(data)
        self.broadcast(self.ids)


class Run:
    """A client and a reader. Each commit and each page of the reader waits for a step of its own."""

    def __init__(self, world, pieces, chance):
        self.world = world
        self.pieces = pieces
        self.chance = chance
        self.heard = b""
        self.reads = []
        self.is_over = False
        self.page_allowed = asyncio.Event()

    def hear(self, ids):
        assert ids.startswith(self.heard), "something that was heard is lost"
        self.heard = ids

    async def connect(self):
        self.world.database.hold_commits()
        self.client = self.world.connect("ann")
        self.hear(await self.client.receive())
        self.listening = asyncio.create_task(self.listen())

    async def listen(self):
        with suppress(ConnectionError):
            while True:
                self.hear(await self.client.receive())

    async def read(self):
        return b"".join([self.pieces.ids_in(it) async for it in self.world.kind.at("a").updates()])

    async def keep_reading(self):
        while not self.is_over:
            heard = self.heard
            try:
                self.reads.append(await self.read())
            except ObjectError as error:
                assert error.code == "OVERLOADED"
            else:
                assert self.reads[-1].startswith(heard), "a read lacks something that was heard before it"

    async def interrupt(self, how):
        interrupting = asyncio.create_task(how(0))
        await asyncio.sleep(MOMENT_S)
        self.world.database.answer_commits()
        await interrupting
        await self.listening
        await self.world.test.assign(0)
        await self.connect()

    async def step(self):
        draw = self.chance.random()
        if draw < 0.2:
            self.client.send(self.pieces.make(self.chance.choice(UPDATE_SIZES)))
        elif draw < 0.6:
            self.world.database.answer_commits()
            self.world.database.hold_commits()
        elif draw < 0.94:
            self.page_allowed.set()
        else:
            await self.interrupt(self.world.test.lose if draw < 0.98 else self.world.test.revoke)
        await asyncio.sleep(MOMENT_S)


def check_no_garbage(entries):
    place = 0
    for at, (number, entry) in enumerate(entries):
        assert entry.get("part", 0) == place, f"entry {number} is in or after an abandoned batch"
        assert not entry.get("snapshot") or at == place, f"the snapshot at {number} has left entries before it"
        place = place + 1 if entry.get("more") else 0
    assert place == 0, "the last batch is abandoned"


@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "8"))))
async def n7_loads_and_reads_give_whole_documents_through_kills_and_moves(seed, monkeypatch):
    simulate_time(monkeypatch)
    chance = random.Random(seed)
    pieces = Pieces()
    page = RemoteEntries.page

    async def short_page(log, *, limit, **options):
        if not run.is_over:
            await run.page_allowed.wait()
            run.page_allowed.clear()
        return await page(log, limit=min(limit, chance.choice([1, 2])), **options)

    model = type("Editor", (Editor,), {"pieces": pieces, "chance": chance})
    async with boards(model, patience=3600) as world:
        run = Run(world, pieces, chance)
        with monkeypatch.context() as patch:
            patch.setattr(RemoteEntries, "page", short_page)
            await run.connect()
            reading = asyncio.create_task(run.keep_reading())
            for _ in range(STEPS):
                await run.step()

            run.is_over = True
            run.page_allowed.set()
            await reading

        await run.interrupt(world.test.lose)
        world.database.answer_commits()
        await asyncio.sleep(MOMENT_S)

        document = await run.read()
        assert document == run.heard
        assert list(document) == sorted(set(document)), "an update is there twice, or out of order"
        assert all(map(document.startswith, run.reads)), "a read has something that the document never had"
        check_no_garbage(await world.kind.at("a").log("leasehold.updates").all())


class Text(LiveDocument):
    def apply(self, update):
        pass

    def snapshot(self):
        return b""

    def message(self, connection, data):
        self.store(data)
        connection.send("stored")


async def wait(self, *_):
    pass


@pytest.mark.parametrize("handler", ["apply", "snapshot"])
def n7_a_handler_that_is_missing_or_async_is_named(handler):
    for function in (getattr(LiveDocument, handler), wait):
        with pytest.raises(InvalidOption, match=f"Bad must have a plain `def {handler}`"):
            Kind("a", initial=list).live(type("Bad", (Text,), {handler: function}))


@pytest.mark.parametrize("option", [{"max_message_bytes": 0}, {"max_message_bytes": None}, {"save_delay": -1}])
def n7_a_bad_option_of_a_document_is_named(option):
    with pytest.raises(InvalidOption, match=next(iter(option))):
        Kind("a", initial=list).live(Text, **option)


async def n7_an_update_that_is_not_bytes_fails_its_save(caplog):
    async with boards(Text) as world:
        client = world.connect("ann")
        client.send("text")
        assert await rest_of(client) == ([], 4422)
        assert "an update must be bytes, not str" in caplog.text


async def n7_the_updates_that_a_library_reports_during_the_load_are_not_stored_again():
    class Reporting(Text):
        def apply(self, update):
            self.store(update)

    async with boards(Reporting) as world:
        for update in (b"a", b"b"):
            await world.live.use("a", lambda text, update=update: text.apply(update))
            await world.test.revoke(0)
            await world.test.assign(0)
        assert await asyncio.to_thread(world.kind.at("a").updates_blocking) == [b"a", b"b"]


async def n7_an_apply_that_returns_a_new_model_fails_the_load_and_the_updates_stay(caplog):
    class Reducing(Text):
        def apply(self, update):
            return [update]

    async with boards(Reducing) as world:
        await world.live.use("a", lambda text: text.store(b"word"))
        await world.test.revoke(0)
        await world.test.assign(0)

        assert await rest_of(world.connect("ann")) == ([], 1011)
        assert "apply has returned a value" in caplog.text
        assert [it async for it in world.kind.at("a").updates()] == [b"word"]


def of_steady_size(size: int) -> type[Text]:
    """A document whose edits leave its snapshot at `size` bytes."""

    class Steady(Text):
        def snapshot(self) -> bytes:
            return bytes(size)

        def is_complete(self) -> bool:
            return True

    return Steady


async def type_into(world: World, *, saves: int, keystrokes_in_a_save: int) -> None:
    def store_keystrokes(text: Text) -> None:
        for _ in range(keystrokes_in_a_save):
            text.store(KEYSTROKE)

    for _ in range(saves):
        await world.live.use("a", store_keystrokes)


@pytest.mark.parametrize("size", [4000, 40_000, 400_000])
async def n7_small_updates_that_share_saves_write_less_than_8_times_their_bytes(size: int) -> None:
    async with boards(of_steady_size(size)) as world:
        await world.live.use("a", lambda text: text.store(bytes(size)))
        world.database.requests.clear()
        await type_into(world, saves=300, keystrokes_in_a_save=50)

        logs = [log for commit in world.database.sent("commit") for log in commit["entries"]]
        written = sum(len(text) for log in logs for _, text in log["changes"] if text is not None)
        assert 1 < written / (300 * 50 * len(KEYSTROKE)) < 8


async def n7_small_updates_with_a_save_each_leave_at_most_one_entry_for_400_bytes_of_the_document() -> None:
    async with boards(of_steady_size(40_000)) as world:
        await world.live.use("a", lambda text: text.store(bytes(40_000)))
        await type_into(world, saves=300, keystrokes_in_a_save=1)

        assert len(await world.kind.at("a").log("leasehold.updates").all()) <= 100
