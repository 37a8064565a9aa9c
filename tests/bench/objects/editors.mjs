// The clients of live rooms, for one round. live.py has the form of its argument.
// It prints "begin" and "end" around the measured time, and then one JSON line.
// It fails if a socket is closed, misses an edit, or gets the edits in another order than the rest of its room.

import assert from "node:assert";
import { once } from "node:events";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const WebSocket = createRequire(new URL("../../../clients/typescript/", import.meta.url))("ws");

const EDIT_BYTES = 100;
// So many rooms connect at once, which is well within a server's backlog.
const CONNECTING = 50;
// The edits of this first time do not count.
const LEAD_MS = 500;
const DRAIN_MS = 30_000;

const { urls, keys, sockets, seconds, in_flight: inFlight, per_second: perSecond } = JSON.parse(process.argv[2]);
let isEditing = false;
let isClosing = false;
// For each edit, the milliseconds until the last socket of its room had it.
let delays = [];

class Room {
  sent = 0;
  #members = [];
  // The edits that some socket still lacks, by their numbers.
  #underWay = new Map();

  constructor(key) {
    this.key = key;
  }

  get isDrained() {
    return this.#underWay.size === 0;
  }

  async connect(url) {
    const socket = new WebSocket(url + this.key, { perMessageDeflate: false });
    const member = { socket, count: 0, orderHash: 0 };
    this.#members.push(member);

    socket.on("message", (data) => this.#receive(member, data));
    socket.on("close", (code, reason) => assert(isClosing, `a socket of ${this.key} was closed: ${code} ${reason}`));
    await once(socket, "open");
  }

  // The sockets take turns.
  edit() {
    const number = this.sent++;
    this.#underWay.set(number, { began: performance.now(), lacking: sockets });
    this.#members[number % sockets].socket.send(String(number).padEnd(EDIT_BYTES, " lorem ipsum"));
  }

  async checkAndClose() {
    for (const { socket, count, orderHash } of this.#members) {
      assert.equal(count, this.sent, `a socket of ${this.key} has ${count} of ${this.sent} edits`);
      assert.equal(orderHash, this.#members[0].orderHash, `the sockets of ${this.key} disagree on the order`);
      socket.close(1000);
    }
    await Promise.all(this.#members.map(({ socket }) => once(socket, "close")));
  }

  #receive(member, data) {
    const number = Number.parseInt(data.latin1Slice(0, 10), 10);
    const edit = this.#underWay.get(number);
    if (!edit || data.length !== EDIT_BYTES) assert.fail(`a socket of ${this.key} got "${data}", which is not due`);

    member.count++;
    member.orderHash = (Math.imul(member.orderHash, 31) + number) | 0;
    edit.lacking--;
    if (edit.lacking > 0) return;

    this.#underWay.delete(number);
    delays.push(performance.now() - edit.began);
    if (isEditing && inFlight > 0) this.edit();
  }
}

const rooms = keys.map((key) => new Room(key));

async function connectAll() {
  const waiting = rooms.entries();
  async function connectNext() {
    for (const [index, room] of waiting) {
      for (let at = 0; at < sockets; at++) await room.connect(urls[(index + at) % urls.length]);
    }
  }
  await Promise.all(Array.from({ length: CONNECTING }, connectNext));
}

async function drain() {
  const deadline = performance.now() + DRAIN_MS;
  while (!rooms.every((room) => room.isDrained)) {
    assert(performance.now() < deadline, "a socket has missed an edit");
    await sleep(10);
  }
}

// It shows that every room is loaded, and that each of its sockets is served.
async function editEachRoom() {
  for (const room of rooms) room.edit();
  await drain();
}

async function editAtRandomMoments() {
  for (let due = performance.now(); isEditing; due -= (Math.log(1 - Math.random()) * 1000) / perSecond) {
    const earlyMs = due - performance.now();
    if (earlyMs > 0) await sleep(earlyMs);
    if (isEditing) rooms[Math.floor(Math.random() * rooms.length)].edit();
  }
}

await connectAll();
await editEachRoom();

isEditing = true;
for (const room of rooms) for (let at = 0; at < inFlight; at++) room.edit();
if (perSecond > 0) void editAtRandomMoments();
await sleep(LEAD_MS);

console.log("begin");
delays = [];
const began = performance.now();
await sleep(1000 * seconds);
const took = (performance.now() - began) / 1000;
const measured = delays.splice(0);
console.log("end");

isEditing = false;
await drain();
await editEachRoom();

isClosing = true;
await Promise.all(rooms.map((room) => room.checkAndClose()));
const sent = Object.fromEntries(rooms.map((room) => [room.key, room.sent]));
console.log(JSON.stringify({ sent, seconds: took, delays_ms: measured }));
