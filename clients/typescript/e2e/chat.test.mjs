// examples/chat.ts with its page in Chromium: three executors behind the gateway of `dev`.
import assert from "node:assert/strict";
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

class Tab {
  errors = [];

  constructor(page, room, user) {
    Object.assign(this, { page, room, user });
    page.on("pageerror", (error) => this.errors.push(error));
  }

  // Also counts how often the page has said that it is offline.
  async open(gateway) {
    await this.page.goto(`${gateway}/rooms/${encodeURIComponent(this.room)}?user=${this.user}`);
    await shows(this.page, "#here", /^Here: /);
    await this.page.evaluate(() => {
      const status = document.querySelector("#here");
      window.offline = 0;
      const count = () => (window.offline += status.textContent.startsWith("Offline"));
      new MutationObserver(count).observe(status, { childList: true });
    });
  }

  timesOffline = () => this.page.evaluate(() => window.offline);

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
  }

  async startManager() {
    const args = ["dev", "--bare", "--shards", ROOMS.length, "--key", "path:/rooms/{key}"];
    const { managers, gateway } = await this.world.dev(join(BIN, "shard-manager"), args);
    Object.assign(this, { managers, gateway });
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
    await tab.open(this.gateway);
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

// Ends an executor and starts it again. The tabs of its room go offline and return, and no others notice its end.
async function replace(chat, address, signal, exitCode) {
  const others = chat.addresses.filter((it) => it !== address);
  const { shard } = chat.admin("shards").find((it) => it.address === address);
  const room = ROOMS.find((it) => chat.admin("explain", it).shard === shard);
  const before = await Promise.all(chat.tabs.map((tab) => tab.timesOffline()));

  const executor = chat.executors.get(address);
  executor.kill(signal);
  await chat.world.until(`${address} to end`, () => executor.closed);
  assert.equal(executor.exitCode, exitCode, executor.log);
  await chat.untilShardsAreOn(others);
  await chat.allHearEachOther();
  for (const [at, tab] of chat.tabs.entries()) {
    assert.equal((await tab.timesOffline()) > before[at], tab.room === room, `whether ${tab.user} was offline`);
  }

  chat.startExecutor(address);
  await chat.untilShardsAreOn(chat.addresses);
  await chat.allHearEachOther();
}

// The database has each typed line once and in its sender's order, and each tab shows the latest of them.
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
    const shown = await tab.shown("lines");
    assert.deepEqual(shown, stored.slice(-Math.max(shown.length, 100)));
    assert.deepEqual(tab.errors, []);
  }
  return stored;
}

test("the chat in Chromium", async (t) => {
  const chat = new Chat();
  await chat.start(t);
  assert.equal(new Set(ROOMS.map((room) => chat.admin("explain", room).shard)).size, ROOMS.length);
  for (const [number, room] of ROOMS.entries()) {
    for (const user of ["ann", "bob", "eve"]) chat.tabs.push(await chat.openTab(room, `${user}${number}`));
  }
  for (const tab of chat.tabs) await tab.startTyping();
  await chat.allHearEachOther();

  await t.test("N1, case 108: tabs return after a stop and a join", () =>
    replace(chat, chat.addresses[0], "SIGTERM", 0),
  );
  await t.test("N1, case 108: tabs return after a kill and a join", () =>
    replace(chat, chat.addresses[1], "SIGKILL", null),
  );
  await t.test("M2, M8, N4: no line is missed or doubled, and markup stays text", async (t) => {
    for (const tab of chat.tabs) await tab.stopTyping();
    for (const room of ROOMS) {
      const { length } = await nothingIsMissedOrDoubled(chat, room);
      t.diagnostic(`${room}: ${length} lines`);
    }
  });
  await t.test("a newcomer sees the history, and all see who comes, types and leaves", async () => {
    const [ann, bob] = chat.tabsOf(ROOMS[0]);
    const history = (await chat.storedLines(ROOMS[0])).slice(-100);
    const newcomer = await chat.openTab(ROOMS[0], "zoë");
    await chat.world.until("the history", async () => (await newcomer.shown("lines")).includes(history.at(-1)));
    assert.deepEqual(await newcomer.shown("lines"), history);
    await shows(ann.page, "#here", /^Here: ann0, bob0, eve0, zoë$/);
    await bob.page.fill("input", "hm");
    await shows(ann.page, "#here", /zoë\. Typing: bob0$/);
    await bob.page.close();
    await shows(ann.page, "#here", /^Here: ann0, eve0, zoë$/);
  });
  await t.test("the rate limit counts a user's lines on all executors, and the page says so", async () => {
    const { page } = await chat.openTab("quiet", "max");
    const post = () => fetch(`${chat.gateway}/rooms/other/lines?user=max`, { method: "POST", body: "spam" });
    await page.fill("input", "spam");
    await Promise.all(Array.from({ length: 30 }, post));
    await page.press("input", "Enter");
    await shows(page, "#unsent", /spam \(slow down\)/);
  });
});

test("the chat's page replaces a silent socket, keeps an idle one, and stays away from a deleted room", async (t) => {
  const chat = new Chat();
  await chat.start(t);
  await reconnectsOnlyWhenSilent(t, chat.browser, chat.gateway, "#lines");

  const { page } = await chat.openTab("idle", "zed");
  await shows(page, "#lines", /hello/);
  const where = ["--store", chat.database, "--manager", chat.managers];
  chat.world.run(join(BIN, "shard-manager"), "objects", "delete", "room", "idle", ...where);
  await shows(page, "#here", /^Closed: the object was deleted$/);

  await page.goto(`${chat.gateway}/rooms/idle?user=${"x".repeat(33)}`);
  await shows(page, "#here", /^Closed: a name has 1 to 32 characters$/);
});
