// examples/chat.ts with its page in Chromium: three executors behind nginx, and no gateway.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { test } from "node:test";
import pg from "pg";
import { launch, shows } from "../../../tests/system/page/harness.mjs";
import { BIN, freePort, Processes } from "./processes.mjs";
import { reconnectsOnlyWhenSilent } from "./silence.mjs";

const CHAT = resolve("clients/typescript/build/examples/chat.js");
// One room for each shard, so that every move takes a room with it.
const ROOMS = ["dogs", "café", "games"];
const MARKUP = `<img src=x onerror="throw 1"> & <b>zoë</b> 🙂`;
// Keeps a user below the rate limit.
const TYPING_PAUSE_MS = 250;

const freeAddress = async () => `127.0.0.1:${await freePort()}`;
const answers = async (url) => (await fetch(url).catch(() => undefined))?.ok;

// Plain round robin. Sockets take their turns apart from requests, so three in a row reach three executors.
async function startProxy(world, addresses) {
  const address = await freeAddress();
  const servers = addresses.map((it) => `server ${it} max_fails=0;`).join(" ");
  const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path ${it};`).join(" ");
  const config = `daemon off; master_process off; pid nginx.pid; events {}
    http {
      access_log off; ${folders}
      upstream requests { ${servers} }
      upstream sockets { ${servers} }
      map $http_upgrade $group { websocket sockets; default requests; }
      server {
        listen ${address};
        location / {
          proxy_pass http://$group;
          proxy_http_version 1.1;
          proxy_read_timeout 1h; # Else nginx closes a socket that is idle for a minute.
          proxy_set_header Upgrade $http_upgrade;
          proxy_set_header Connection $http_connection;
          add_header Executor $upstream_addr always;
        }
      }
    }`;
  writeFileSync(join(world.folder, "nginx.conf"), config);
  world.start("/usr/sbin/nginx", ["-e", "stderr", "-c", "nginx.conf", "-p", world.folder]);
  await world.until("nginx", () => answers(`http://${address}/rooms/any`));
  return address;
}

class Tab {
  // Every socket that has opened: its executor's address, and whether it is still open.
  sockets = new Map();
  errors = [];

  constructor(page, room, user) {
    Object.assign(this, { page, room, user });
    page.on("pageerror", (error) => this.errors.push(error));
  }

  get socket() {
    return [...this.sockets.values()].find(({ open }) => open);
  }

  async open(proxy) {
    const session = await this.page.context().newCDPSession(this.page);
    session.on("Network.webSocketHandshakeResponseReceived", ({ requestId, response: { status, headers } }) => {
      // nginx lists the executors that it has tried.
      if (status === 101) this.sockets.set(requestId, { executor: headers.Executor.split(", ").at(-1), open: true });
    });
    session.on("Network.webSocketClosed", ({ requestId }) => {
      if (this.sockets.has(requestId)) this.sockets.get(requestId).open = false;
    });
    await session.send("Network.enable");
    await this.page.goto(`http://${proxy}/rooms/${encodeURIComponent(this.room)}?user=${this.user}`);
  }

  // Sends numbered lines through the page's form, connected or not.
  startTyping() {
    const type = ([markup, pauseMs]) => {
      let wasIdle = false;
      window.sent = 0;
      window.typing = setInterval(() => {
        const isIdle = document.querySelector("#unsent").children.length === 0;
        if (isIdle && wasIdle) {
          document.querySelector("input").value = `${++window.sent} ${markup}`;
          document.querySelector("form").requestSubmit();
        }
        wasIdle = isIdle;
      }, pauseMs);
    };
    return this.page.evaluate(type, [MARKUP, TYPING_PAUSE_MS]);
  }

  stopTyping = () => this.page.evaluate(() => clearInterval(window.typing));
  sent = () => this.page.evaluate(() => window.sent);
  shown = (list) => this.page.locator(`#${list} li`).allTextContents();
  line = (number) => `${this.user}: ${number} ${MARKUP}`;
}

class Chat {
  executors = new Map();
  tabs = [];

  async start(t) {
    this.browser = await launch();
    t.after(() => this.browser.close());
    this.world = new Processes(t, { ...process.env, LEASEHOLD_EXECUTOR: join(BIN, "shard-executor") });
    this.database = await this.world.postgres();
    await this.startManager();
    this.addresses = [await freeAddress(), await freeAddress(), await freeAddress()];
    for (const address of this.addresses) this.startExecutor(address);
    for (const address of this.addresses) await this.world.until(address, () => answers(`http://${address}/rooms/any`));
    await this.untilShardsAreOn(this.addresses);
    this.proxy = await startProxy(this.world, this.addresses);
  }

  async startManager() {
    this.managers = await freeAddress();
    const listen = [`listen.grpc=${this.managers}`, "listen.http=127.0.0.1:0"];
    const cluster = [`cluster.shard_count=${ROOMS.length}`, "lease.profile=lan", "rebalance.settle=0s"];
    const flags = ["store.url=memory:", ...listen, ...cluster].map((it) => `--set=${it}`);
    const manager = this.world.start(join(BIN, "shard-manager"), ["serve", ...flags]);
    await this.world.until("the manager", () => manager.log.includes("serving"));
  }

  startExecutor(address) {
    this.executors.set(address, this.world.start(process.execPath, [CHAT, this.managers, address, this.database]));
  }

  admin(...args) {
    return JSON.parse(this.world.run(join(BIN, "shard-manager"), ...args, "--json", "--manager", this.managers));
  }

  untilShardsAreOn(addresses) {
    return this.world.until(`shards on ${addresses}`, () => {
      const owners = this.admin("shards").map(({ address }) => address);
      return owners.every((it) => addresses.includes(it)) && addresses.every((it) => owners.includes(it));
    });
  }

  async openTab(room, user) {
    const tab = new Tab(await this.browser.newPage(), room, user);
    await tab.open(this.proxy);
    await this.world.until(`the socket of ${user}`, () => tab.socket);
    return tab;
  }

  tabsOf = (room) => this.tabs.filter((tab) => tab.room === room);

  // Each tab gets a line that each tab of its room has yet to type.
  async allHearEachOther() {
    const next = await Promise.all(this.tabs.map(async (tab) => [tab.room, tab.line((await tab.sent()) + 1)]));
    for (const tab of this.tabs) {
      await this.world.until(`${tab.user} to see the next lines`, async () => {
        const shown = await tab.shown("lines");
        return next.every(([room, line]) => room !== tab.room || shown.includes(line));
      });
    }
  }

  async storedLines(room) {
    const client = new pg.Client(this.database);
    await client.connect();
    const query = "SELECT value FROM leasehold_objects.entries WHERE key = $1 AND name = 'lines' ORDER BY number";
    const { rows } = await client.query(query, [room]).finally(() => client.end());
    return rows.map(({ value }) => `${value.user}: ${value.text}`);
  }
}

// Ends an executor and starts it again. Both move a room, and only the sockets of that executor close.
async function replace(chat, address, signal, exitCode) {
  const others = chat.addresses.filter((it) => it !== address);
  const surviving = chat.tabs.map((tab) => tab.socket).filter(({ executor }) => executor !== address);
  const executor = chat.executors.get(address);
  executor.kill(signal);
  await chat.world.until(`${address} to end`, () => executor.closed);
  assert.equal(executor.exitCode, exitCode, executor.log);
  await chat.untilShardsAreOn(others);
  await chat.allHearEachOther();
  const reconnected = chat.tabs.map((tab) => tab.socket);

  chat.startExecutor(address);
  await chat.untilShardsAreOn(chat.addresses);
  await chat.allHearEachOther();
  for (const socket of [...surviving, ...reconnected]) assert.ok(socket.open, `a socket on ${socket.executor} closed`);
}

// The database has each typed line once and in its sender's order, and each tab shows the same.
async function nothingIsMissedOrDoubled(chat, room) {
  const tabs = chat.tabsOf(room);
  for (const tab of tabs) {
    const last = tab.line(await tab.sent());
    await chat.world.until(`"${last}"`, async () => (await chat.storedLines(room)).includes(last));
  }
  const stored = await chat.storedLines(room);
  for (const tab of tabs) {
    const typed = Array.from({ length: await tab.sent() }, (_, at) => tab.line(at + 1));
    const own = stored.filter((line) => line.startsWith(`${tab.user}:`));
    assert.deepEqual(own, typed);
    await chat.world.until("the last line", async () => (await tab.shown("lines")).includes(stored.at(-1)));
    assert.deepEqual(await tab.shown("lines"), stored);
    assert.deepEqual(tab.errors, []);
  }
  return stored;
}

test("the chat in Chromium, behind round robin", async (t) => {
  const chat = new Chat();
  await chat.start(t);
  assert.equal(new Set(ROOMS.map((room) => chat.admin("explain", room).shard)).size, ROOMS.length);
  for (const [number, room] of ROOMS.entries()) {
    for (const user of ["ann", "bob", "eve"]) chat.tabs.push(await chat.openTab(room, `${user}${number}`));
    const reached = chat.tabsOf(room).flatMap((tab) => [...tab.sockets.values()].map(({ executor }) => executor));
    assert.deepEqual(reached.toSorted(), chat.addresses.toSorted(), `sockets on ${reached}${chat.world.logs()}`);
  }
  for (const tab of chat.tabs) await tab.startTyping();
  await chat.allHearEachOther();

  await t.test("M7: a stop and a join close no socket on another executor", () =>
    replace(chat, chat.addresses[0], "SIGTERM", 0),
  );
  await t.test("M7: a kill and a join close no socket on another executor", () =>
    replace(chat, chat.addresses[1], "SIGKILL", null),
  );
  await t.test("M2, M7, M8: no line is missed or doubled, and markup stays text", async (t) => {
    for (const tab of chat.tabs) await tab.stopTyping();
    for (const room of ROOMS) {
      const { length } = await nothingIsMissedOrDoubled(chat, room);
      const sockets = chat.tabsOf(room).map((tab) => tab.sockets.size);
      assert.ok(sockets.includes(1) && sockets.some((count) => count > 1), `sockets for each tab: ${sockets}`);
      t.diagnostic(`${room}: ${length} lines; sockets for each tab: ${sockets.join(", ")}`);
    }
  });
  await t.test("a newcomer sees the history and who is here, and a user who has left expires", async () => {
    const [ann, bob] = chat.tabsOf(ROOMS[0]);
    const history = (await chat.storedLines(ROOMS[0])).slice(-100);
    const newcomer = await chat.openTab(ROOMS[0], "zoë");
    await chat.world.until("the history", async () => (await newcomer.shown("lines")).includes(history.at(-1)));
    assert.deepEqual(await newcomer.shown("lines"), history);
    await shows(ann.page, "#here", /^Here: ann0, bob0, eve0, zoë$/);
    await bob.page.close();
    await shows(ann.page, "#here", /^Here: ann0, eve0, zoë$/);
  });
  await t.test("the rate limit counts a user's lines on all executors, and the page says so", async () => {
    const { page } = await chat.openTab("quiet", "max");
    const post = () => fetch(`http://${chat.proxy}/rooms/other/lines?user=max`, { method: "POST", body: "spam" });
    await page.fill("input", "spam");
    await Promise.all(Array.from({ length: 30 }, post));
    await page.press("input", "Enter");
    await shows(page, "#unsent", /spam \(slow down\)/);
  });
});

test("the chat's page replaces a silent socket, keeps an idle one, and lists more than 100 users", async (t) => {
  const chat = new Chat();
  await chat.start(t);
  await reconnectsOnlyWhenSilent(t, chat.browser, `http://${chat.proxy}`, "#lines");
  const { page } = await chat.openTab("full", "zed");
  const visit = (_, at) => fetch(`http://${chat.proxy}/rooms/full/visits?user=u${at}`, { method: "POST" });
  await Promise.all(Array.from({ length: 120 }, visit));
  await shows(page, "#here", /^Here: (u\d+, ){120}zed$/);
});
