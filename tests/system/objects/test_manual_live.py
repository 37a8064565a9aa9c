"""The samples of docs/live/rooms.md, as it has them. `manual_live.rs` has those in Rust."""

import json
import subprocess
import time

import pytest

from system.objects.cluster import SHARDS
from system.objects.test_manual import FENCES, PACKAGE, build, script
from testbed import calls
from testbed.pages import block, blocks
from testbed.paths import NODE
from testbed.ports import free_port
from testbed.processes import Child
from testbed.waiting import PATIENCE, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.only("python", "node", "postgres")]

PAGE = "docs/live/rooms.md"
NO_IMPORTS = {"python": "", "node": ""}
TESTKIT_IMPORTS = {
    "python": "import asyncio\nfrom leasehold.testkit import TestShards\n",
    "node": 'import assert from "node:assert/strict";\nimport { TestShards } from "leasehold/testkit";\n',
}
# The page's call of `join`, and the same with what `up` would tell it.
JOIN = {
    "python": (
        "leasehold.join(",
        'leasehold.join(os.environ["MANAGERS"], address=os.environ["ADDRESS"], store=os.environ["STORE"], ',
    ),
    "node": ("join({", "join(process.env.MANAGERS!, { address: process.env.ADDRESS!, store: process.env.STORE!,"),
}
# The routes of later samples go before this statement.
LISTEN = {"python": "uvicorn.run(", "node": "await app.listen("}
TOPIC_ROUTE = {
    "python": """
@app.post("/rooms/{room}/topic")
async def topic(room: str) -> None:
    await set_topic.call(room, "tea")
""",
    "node": 'app.post<Route>("/rooms/:room/topic", ({ params }) => setTopic.call(params.room, "tea").then(() => ({})));',
}
# It prints what it is shown, and says its third argument on connecting. A browser throws no error of a socket.
BROWSER = f"""
const [room, user, greeting] = process.argv.slice(2);
class WebSocket extends require({json.dumps(str(PACKAGE / "node_modules/ws"))}) {{
  constructor(url) {{
    super(url).on("error", () => {{}}).on("open", () => greeting && this.send(greeting));
    this.on("close", (code) => console.log(JSON.stringify({{ code }})));
  }}
}}
watchRoom(room, user, (message) => console.log(JSON.stringify(message)));
"""
# Longer than the 2 s between an owner's checks of its shards' records.
QUIET_S = 2.5


def samples(language):
    return [text for fence, text in blocks(PAGE) if fence == FENCES[language]]


class Chat:
    """The page's chat with all its routes, behind a gateway."""

    def __init__(self, cluster, language):
        chat, server, _document, publish, plain_route, event_stream, _test = samples(language)
        start, listen, rest = server.replace(*JOIN[language]).partition(LISTEN[language])
        parts = [chat, publish, start, plain_route, event_stream, TOPIC_ROUTE[language], listen + rest]
        (self.command,) = build(cluster.folder, language, {"chat": "\n".join(parts)}, NO_IMPORTS)

        self.cluster = cluster
        cluster.cluster(SHARDS)
        self.owner = self.start()
        self.gateway = cluster.gateway(key="path:/rooms/{key}")
        self.page = cluster.folder / "browser.cjs"
        self.page.write_text(BROWSER + block(PAGE, "function watchRoom").replace("127.0.0.1:7491", self.gateway))

    def start(self):
        cluster = self.cluster
        port = str(free_port())
        variables = {"MANAGERS": cluster.manager_grpc, "STORE": cluster.store}
        variables |= {"HOST": "127.0.0.1", "PORT": port, "ADDRESS": f"127.0.0.1:{port}"}
        child = Child(cluster, f"executor-{port}", self.command, variables)
        wait_for("the executor to take all shards", lambda: child.must_run() or cluster.settled(1))
        return child

    def visit(self, room, user, greeting=""):
        return Child(self.cluster, f"{user}-{free_port()}", [NODE, self.page, room, user, greeting])


@pytest.fixture
def chat(fresh, language):
    return Chat(fresh, language)


def messages_of(browser):
    whole_lines = browser.log.read_text().split("\n")[:-1]
    return [json.loads(line) for line in whole_lines]


def users_seen_by(browser):
    users = []
    for message in messages_of(browser):
        if "online" in message:
            users = message["online"]
        elif "joined" in message:
            users.append(message["joined"])
        elif "left" in message:
            users.remove(message["left"])
    return sorted(users)


def all_see(users, *browsers):
    def sees(browser):
        browser.must_run()
        return users_seen_by(browser) == users

    wait_for(f"{[it.name for it in browsers]} to see {users}", lambda: all(map(sees, browsers)))


def rows(cluster):
    """Each row of each table, with the transaction that wrote it. So a write that changes no value shows too."""
    tables = cluster.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'leasehold_objects'")
    found = {name: cluster.sql(f"SELECT xmin::text, it::text FROM {name} it ORDER BY 2") for (name,) in tables}
    return {name: its_rows for name, its_rows in found.items() if its_rows}


@pytest.mark.parametrize("end", ["crash", "stop"])
def test_presence_writes_nothing_and_comes_back_at_the_next_owner(fresh, chat, end):
    wait_for("the owner to record its shards", lambda: len(rows(fresh).get("shards", [])) == SHARDS)
    before = rows(fresh)

    ann, bob, cy = (chat.visit("lobby", user) for user in ("ann", "bob", "cy"))
    dee = chat.visit("attic", "dee")
    all_see(["ann", "bob", "cy"], ann, bob, cy)
    all_see(["dee"], dee)
    cy.kill()
    all_see(["ann", "bob"], ann, bob)
    time.sleep(QUIET_S)
    assert rows(fresh) == before

    if end == "crash":
        chat.owner.kill()
    else:
        # uvicorn raises the signal again once it has stopped.
        fresh.stop(chat.owner.name, accepted=(0, -15))
    # Bob leaves while the room has no owner. Only a list that was rebuilt can have Eve without him.
    bob.kill()
    wait_for("the owner to leave", lambda: not fresh.report("status")["executors"])
    chat.start()
    all_see(["ann", "eve"], ann, chat.visit("lobby", "eve"))

    # Any executor with objects writes these two when it joins and takes its shards.
    joining = dict.fromkeys(("namespaces", "shards"))
    assert rows(fresh) | joining == before | joining

    # `rows` does see a commit of this service.
    assert calls.succeeds(chat.gateway, "POST /rooms/lobby/topic")
    assert "objects" in rows(fresh).keys() - before.keys()


def test_a_socket_and_an_event_stream_get_lines_and_published_events(chat):
    connection = calls.send(chat.gateway, "GET /rooms/lobby/events?user=ann")
    stream = connection.getresponse()

    def next_event():
        line = stream.readline()
        assert stream.readline() == b"\n"
        return json.loads(line.removeprefix(b"data: "))

    assert next_event() == {"online": ["ann"]}
    bob = chat.visit("lobby", "bob", "hello")
    hello = {"user": "bob", "text": "hello"}
    assert [next_event(), next_event()] == [{"joined": "bob"}, hello]
    assert calls.call(chat.gateway, "GET /rooms/lobby/online").value == ["ann", "bob"]

    assert calls.succeeds(chat.gateway, "POST /rooms/lobby/topic")
    assert next_event() == {"topic": "tea"}

    stream.close()
    connection.close()
    all_see(["bob"], bob)
    assert messages_of(bob) == [{"online": ["ann", "bob"]}, hello, {"topic": "tea"}, {"left": "ann"}]


def test_the_browser_does_not_return_after_a_message_that_is_too_large(chat):
    chat.page.write_text(chat.page.read_text().replace("this.send(greeting)", "this.send(greeting.repeat(600_000))"))
    ann = chat.visit("lobby", "ann", "x")
    assert ann.exit_code() == 0, ann.log_tail()
    assert messages_of(ann)[-1] == {"code": 1009}


@pytest.mark.usefixtures("testkit_binary")
def test_the_manuals_test_of_a_document_passes(language, tmp_path):
    chat, _server, document, *_, test = samples(language)
    program = "\n".join([chat, document, script(language, [test])])
    (command,) = build(tmp_path, language, {"sample": program}, TESTKIT_IMPORTS)
    subprocess.run(command, check=True, timeout=PATIENCE)
