// examples/rooms.ts with its page in Chromium, behind the gateway of `dev`.
import assert from "node:assert/strict";
import { resolve } from "node:path";
import { test } from "node:test";
import pg from "pg";
import { launch } from "../../../tests/system/page/harness.mjs";
import { freePort, Processes } from "./processes.mjs";
import { reconnectsOnlyWhenSilent } from "./silence.mjs";

const binary = (name) => resolve(process.env.BIN || `${process.env.CARGO_TARGET_DIR ?? "target"}/debug`, name);
const ROOMS = resolve("clients/typescript/build/examples/rooms.js");

// Opens the room, and sends a numbered message through the page's form every few milliseconds, connected or not.
async function openTab(browser, url, name) {
  const page = await browser.newPage();
  const tab = { name, page, connections: 0, errors: [] };
  page.on("pageerror", (error) => tab.errors.push(error));
  page.on("websocket", (socket) => socket.once("framereceived", () => tab.connections++));
  await page.goto(url);
  await page.evaluate((name) => {
    window.sent = 0;
    window.typing = setInterval(() => {
      if (document.querySelector("#unsent").children.length > 100) return;
      document.querySelector("input").value = `${name} ${++window.sent}`;
      document.querySelector("form").requestSubmit();
    }, 20);
  }, name);
  return tab;
}

const shown = (tab, list) => tab.page.locator(`#${list} li`).allTextContents();
const stopTyping = (tab) => tab.page.evaluate(() => clearInterval(window.typing) ?? window.sent);

async function startChat(t) {
  const browser = await launch();
  t.after(() => browser.close());
  const world = new Processes(t, { ...process.env, LEASEHOLD_EXECUTOR: binary("shard-executor") });
  const database = await world.postgres();
  const args = ["dev", "--bare", "--shards", "8", "--key", "path:/rooms/{key}"];
  const { managers, gateway } = await world.dev(binary("shard-manager"), args);
  const startCopy = async (address) => {
    const child = world.start(process.execPath, [ROOMS, managers, address, database]);
    const isSettled = async () => (await fetch(`http://${address}/settled`).catch(() => undefined))?.ok;
    await world.until(`${address} to settle`, isSettled);
    return Object.assign(child, { address });
  };
  const copies = await Promise.all([1, 2, 3].map(async () => startCopy(`127.0.0.1:${await freePort()}`)));
  const tabs = await Promise.all(["ann", "bob"].map((name) => openTab(browser, `${gateway}/rooms/caf%C3%A9`, name)));
  return { browser, gateway, world, database, startCopy, copies, tabs };
}

async function bothHearEachOther({ world, tabs }) {
  for (const tab of tabs) {
    const other = tabs.find((it) => it !== tab);
    const next = `${other.name} ${(await other.page.evaluate(() => window.sent)) + 1}`;
    await world.until(`${tab.name} to see "${next}"`, async () => (await shown(tab, "messages")).includes(next));
  }
}

async function stored(database) {
  const client = new pg.Client(database);
  await client.connect();
  const { rows } = await client.query("SELECT body FROM room_message ORDER BY number").finally(() => client.end());
  return rows.map(({ body }) => body);
}

// Both tabs and the database have every message once, in the same order, and each sender's in the order of sending.
async function nothingIsLostOrDoubled(t, { world, database, tabs }) {
  const counts = await Promise.all(tabs.map(stopTyping));
  for (const tab of tabs) await world.until("acknowledgements", async () => (await shown(tab, "unsent")).length === 0);
  const all = await stored(database);
  for (const [index, tab] of tabs.entries()) {
    const sent = Array.from({ length: counts[index] }, (_, number) => `${tab.name} ${number + 1}`);
    const own = all.filter((body) => body.startsWith(tab.name));
    assert.deepEqual(own, sent);
    await world.until("the last message", async () => (await shown(tab, "messages")).includes(all.at(-1)));
    assert.deepEqual(await shown(tab, "messages"), all);
    assert.deepEqual(tab.errors, []);
    assert.ok(tab.connections > 1, `${tab.name} never had to reconnect`);
  }
  t.diagnostic(`${all.length} messages; connections: ${tabs.map((tab) => tab.connections).join(" and ")}`);
}

for (const [event, signal, exitCode] of [
  ["a rolling restart of all copies", "SIGTERM", 0],
  ["a crash of each copy in turn", "SIGKILL", null],
]) {
  test(`two tabs chat through ${event}, miss no message and see none twice`, async (t) => {
    const chat = await startChat(t);
    await bothHearEachOther(chat);
    for (const copy of chat.copies) {
      copy.kill(signal);
      await chat.world.until(`${copy.address} to end`, () => copy.closed);
      assert.equal(copy.exitCode, exitCode, copy.log);
      if (signal === "SIGTERM") assert.doesNotMatch(copy.log, /lost shard|without its flush/);
      await chat.startCopy(copy.address);
      await bothHearEachOther(chat);
    }
    await nothingIsLostOrDoubled(t, chat);
  });
}

test("the page replaces a silent socket, and keeps an idle one", async (t) => {
  const { browser, gateway, tabs } = await startChat(t);
  for (const { page } of tabs) await page.close();
  await reconnectsOnlyWhenSilent(t, browser, gateway, "#messages");
});
