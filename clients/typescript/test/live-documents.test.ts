/** N7 as a seeded property, and the options and types of a document. `SEEDS=N` tries more seeds. */

import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { type TestContext, test } from "node:test";
import { Kind, type Live, type LiveObjects, type LiveUpdates, ObjectError } from "leasehold";
import type { TestClient } from "leasehold/testkit";
import { Caller } from "#internal/objects/caller/caller";
import type { Part } from "#internal/objects/updates/format";
import { running } from "./chat.js";
import { SimulatedClock } from "./contract-clock.js";
import { interceptCommits } from "./live.js";
import { collect } from "./support.js";

const PART_BYTES = 512 * 1024;
const UPDATE_SIZES = [1, 1, 1, 100, 100, 100, 20_000, 20_000, PART_BYTES - 4, PART_BYTES - 3, 2_200_000, 4_300_000];
const SNAPSHOT_SIZES = [1, 600_000, 1_100_000];
const STEPS = 160;
const NOISE = randomBytes(Math.max(...UPDATE_SIZES) + 256);
/** The clock is simulated. This is longer than any back-off. */
const PATIENCE_MS = 60_000;

/** Gives numbers below `bound`. */
function seeded(seed: number): (bound: number) => number {
  let count = 0;
  return (bound) => createHash("sha256").update(`${seed} ${count++}`).digest().readUInt32BE() % bound;
}

/** All updates and snapshots of one run. The first byte of each is its id. A document is the ids of its updates. */
class Pieces {
  readonly #made: { piece: Buffer; ids: number[] }[] = [];

  make(size = 1, snapshotOf?: number[]): Buffer {
    const id = this.#made.length;
    const piece = Buffer.concat([Buffer.of(id), NOISE.subarray(id, id + size - 1)]);
    this.#made.push({ piece, ids: snapshotOf ?? [id] });
    return piece;
  }

  idsIn(piece: Uint8Array): number[] {
    const made = this.#made[piece[0] ?? -1];
    assert.ok(made?.piece.equals(piece), `piece ${piece[0]} has changed`);
    return made?.ids ?? [];
  }
}

/** Holds work back until a step lets it pass. */
class Barrier {
  isOpen = false;
  readonly #waiting: (() => void)[] = [];

  async wait(): Promise<void> {
    if (!this.isOpen) await new Promise<void>((pass) => this.#waiting.push(pass));
  }

  letPass(): void {
    for (const pass of this.#waiting.splice(0)) pass();
  }

  open(): void {
    this.isOpen = true;
    this.letPass();
  }
}

function assertExtends(document: number[], start: number[], problem: string): void {
  assert.deepEqual(document.slice(0, start.length), start, problem);
}

function assertNoGarbage(entries: [number, Part][]): void {
  let place = 0;
  for (const [at, [number, { part = 0, more, snapshot }]] of entries.entries()) {
    assert.equal(part, place, `entry ${number} is in or after an abandoned batch`);
    assert.ok(!snapshot || at === place, `the snapshot at ${number} has left entries before it`);
    place = more ? place + 1 : 0;
  }
  assert.equal(place, 0, "the last batch is abandoned");
}

/** A client edits while a reader reads. Each commit and each page of the reader waits for a step of its own. */
async function editAndRead(t: TestContext, seed: number): Promise<void> {
  const draw = seeded(seed);
  const clock = new SimulatedClock(t);
  const pieces = new Pieces();

  const kind = new Kind<number, Record<string, Part>>("document", { initial: () => 0 });
  const editors = kind.live({
    updates: {
      create: (): number[] => [],
      apply: (ids, update) => ids.push(...pieces.idsIn(update)),
      snapshot: (ids) => pieces.make(SNAPSHOT_SIZES[draw(SNAPSHOT_SIZES.length)], [...ids]),
      isComplete: () => true,
    },
    connect: (ids, connection) => connection.send(JSON.stringify(ids)),
    message(ids, { live }, data) {
      ids.push(...pieces.idsIn(data as Uint8Array));
      live.store(data as Uint8Array);
      live.broadcast(JSON.stringify(ids));
    },
  });
  const { cluster } = await running([kind]);

  const commits = new Barrier();
  interceptCommits(t).before = () => commits.wait();

  const pages = new Barrier();
  const { read: readPage } = Caller.prototype;
  const shortPages = t.mock.method(Caller.prototype, "read", async function (this: Caller, range: { limit: number }) {
    await pages.wait();
    return readPage.call(this, { ...range, limit: Math.min(range.limit, 1 + draw(2)) } as never);
  });

  let heard: number[] = [];
  let client: TestClient;
  let listening: Promise<void>;
  const reads: number[][] = [];

  function hear(data: unknown): void {
    const ids = JSON.parse(String(data));
    assertExtends(ids, heard, "something that was heard is lost");
    heard = ids;
  }

  async function listen(): Promise<void> {
    for (;;) {
      const data = await client.receive().catch(() => undefined);
      if (data === undefined) return;
      hear(data);
    }
  }

  async function connect(): Promise<void> {
    commits.isOpen = false;
    client = cluster.connect(editors, "a");
    hear(await clock.wait(client.receive(), PATIENCE_MS));
    listening = listen();
  }

  async function read(): Promise<number[]> {
    const updates = await collect(kind.at("a").updates());
    return updates.flatMap((update) => pieces.idsIn(update));
  }

  async function keepReading(): Promise<void> {
    while (!pages.isOpen) {
      const heardBefore = heard;
      try {
        const ids = await read();
        assertExtends(ids, heardBefore, "a read lacks something that was heard before it");
        reads.push(ids);
      } catch (error) {
        if (!(error instanceof ObjectError && error.code === "OVERLOADED")) throw error;
      }
    }
  }

  async function interrupt(how: "lose" | "revoke"): Promise<void> {
    const interrupting = cluster[how](0);
    await clock.pass(1);
    commits.open();
    await clock.wait(Promise.all([interrupting, listening]), PATIENCE_MS);
    await clock.wait(cluster.assign(0));
    await connect();
  }

  async function step(percent: number): Promise<void> {
    if (percent < 20) client.send(pieces.make(UPDATE_SIZES[draw(UPDATE_SIZES.length)]));
    else if (percent < 60) commits.letPass();
    else if (percent < 94) pages.letPass();
    else await interrupt(percent < 98 ? "lose" : "revoke");
    await clock.pass(1);
  }

  await connect();
  const reading = keepReading();
  for (let count = 0; count < STEPS; count++) await step(draw(100));
  pages.open();
  await clock.wait(reading);
  shortPages.mock.restore();

  await interrupt("lose");
  commits.open();
  await clock.pass(1000);

  const document = await clock.wait(read());
  const ordered = [...new Set(document)].sort((a, b) => a - b);
  assert.deepEqual(document, heard);
  assert.deepEqual(document, ordered, "an update is there twice, or out of order");
  for (const ids of reads) assertExtends(document, ids, "a read has something that the document never had");
  assertNoGarbage(await clock.wait(kind.at("a").log("leasehold.updates").all()));
  await clock.wait(cluster.shards.leave(), PATIENCE_MS);
}

for (let seed = 0; seed < Number(process.env.SEEDS ?? 8); seed++) {
  test(`N7: loads and reads give whole documents through kills and moves (seed ${seed})`, (t) => editAndRead(t, seed));
}

const newKind = () => new Kind("a", { initial: () => ({ title: "" }) });
const ignored: LiveUpdates<null> = { create: () => null, apply() {}, snapshot: () => new Uint8Array() };

test("N7: a bad option of a document is named", () => {
  const bad: [string, object][] = [
    ["updates", { updates: null }],
    ["updates", { updates: true }],
    ["maxMessageBytes", { updates: ignored, maxMessageBytes: 0 }],
    ["saveDelayMs", { updates: ignored, saveDelayMs: -1 }],
  ];
  for (const name of Object.keys(ignored)) {
    bad.push([`updates.${name}`, { updates: { ...ignored, [name]: undefined } }]);
    bad.push([`updates.${name}`, { updates: { ...ignored, [name]: async () => {} } }]);
  }

  for (const [field, options] of bad) {
    assert.throws(() => newKind().live(options), { code: "INVALID_OPTION", message: new RegExp(`^${field}: `) });
  }
});

test("N7: store needs the option updates, and an update that is not bytes fails its save", async () => {
  const plain = new Kind("plain", { initial: () => 0 });
  const rooms = plain.live();
  const kind = newKind();
  const editors = kind.live({ updates: ignored, message: (_, { live }, data) => live.store(data as Uint8Array) });
  const { cluster, logs } = await running([plain, kind]);

  const storing = rooms.use("a", (_, live) => live.store(Uint8Array.of(1)));
  await assert.rejects(storing, /^TypeError: store: .* updates/);

  const client = cluster.connect(editors, "a");
  client.send("text");
  assert.equal(await client.closed(), 4422);
  assert.match(logs.join(), /update: expected a Uint8Array/);
});

test("N7: the updates that a library reports during the load are not stored again", async () => {
  const kind = newKind();
  const editors = kind.live({
    updates: { create: (live) => live, apply: (live, update) => live.store(update), snapshot: () => new Uint8Array() },
  });
  const { move } = await running([kind]);

  for (const byte of [1, 2]) {
    await editors.use("a", (_, live) => live.store(Uint8Array.of(byte)));
    await move();
  }
  assert.deepEqual(await collect(kind.at("a").updates()), [Uint8Array.of(1), Uint8Array.of(2)]);
});

/** One typed character is an update of about this size in Yjs. */
const KEYSTROKE = new Uint8Array(25);

/** A stored document whose edits leave its snapshot at `size` bytes. */
async function ofSteadySize(size: number) {
  const kind = newKind();
  const editors = kind.live({ updates: { ...ignored, snapshot: () => new Uint8Array(size), isComplete: () => true } });
  await running([kind]);
  await editors.use("a", (_, live) => live.store(new Uint8Array(size)));

  async function type({ saves, keystrokesInASave }: { saves: number; keystrokesInASave: number }): Promise<void> {
    for (let save = 0; save < saves; save++) {
      await editors.use("a", (_, live) => {
        for (let count = 0; count < keystrokesInASave; count++) live.store(KEYSTROKE);
      });
    }
  }
  return { kind, type };
}

for (const size of [4000, 40_000, 400_000]) {
  test(`N7: small updates that share saves write less than 8 times their bytes (size ${size})`, async (t) => {
    const { type } = await ofSteadySize(size);
    const { commits } = interceptCommits(t);
    await type({ saves: 300, keystrokesInASave: 50 });

    const changes = commits.flatMap(({ entries = [] }) => entries).flatMap((log) => log.changes);
    const written = changes.reduce((sum, [, text]) => sum + (text?.length ?? 0), 0);
    const ratio = written / (300 * 50 * KEYSTROKE.length);
    assert.ok(ratio > 1 && ratio < 8, `they have written ${ratio} times their bytes`);
  });
}

test("N7: small updates with a save each leave at most one entry for 400 bytes of the document", async () => {
  const { kind, type } = await ofSteadySize(40_000);
  await type({ saves: 300, keystrokesInASave: 1 });

  const entries = await kind.at("a").log("leasehold.updates").all();
  assert.ok(entries.length <= 100, `the log has ${entries.length} entries`);
});

/** Stores two words, and loads them into a new instance. */
async function reloadWords<Model>(updates: LiveUpdates<Model>) {
  const kind = newKind();
  const editors = kind.live({ updates });
  const { move, logs } = await running([kind]);
  await editors.use("a", (_, live) => {
    for (const word of ["a", "b"]) live.store(Buffer.from(word));
  });
  await move();

  const [load] = await Promise.allSettled([editors.use("a", (model) => model)]);
  assert.equal((await collect(kind.at("a").updates())).length, 2);
  return { load, logs: logs.join() };
}

const wordOf = (update: Uint8Array) => Buffer.from(update).toString();
const wordList = {
  create: () => ({ words: [] as string[] }),
  snapshot: ({ words }: { words: string[] }) => Buffer.from(words.join("")),
};

test("N7: an apply that returns a new model fails the load, and the updates stay", async () => {
  const reloads = [
    await reloadWords({ ...wordList, apply: ({ words }, update) => ({ words: [...words, wordOf(update)] }) }),
    await reloadWords({ ...wordList, apply: (model) => Promise.resolve(model) }),
    await reloadWords({ create: () => "", apply: (text, update) => text + wordOf(update), snapshot: Buffer.from }),
  ];
  for (const { load, logs } of reloads) {
    assert.equal(load.status, "rejected");
    assert.match(logs, /updates\.apply: it returned a/);
  }
});

test("N7: an apply that works in place may return its model, a part of it, or its library's status", async () => {
  for (const resultOf of [(model: object) => model, () => ["a"], () => ({ pending: null }), () => 1]) {
    const { load } = await reloadWords({
      ...wordList,
      apply(model, update) {
        model.words.push(wordOf(update));
        return resultOf(model);
      },
    });
    assert.deepEqual(load, { status: "fulfilled", value: { words: ["a", "b"] } });
  }
});

type Same<A, B> = (<X>() => X extends A ? 1 : 2) extends <X>() => X extends B ? 1 : 2 ? true : false;

/** A call compiles only if the value has exactly this type. */
function hasType<Expected>() {
  return <Given>(_: Given, ..._mismatch: Same<Given, Expected> extends true ? [] : [never]): void => {};
}

test("N7: the type of the model follows from updates, or else from load", () => {
  const editors = newKind().live({
    updates: {
      create: (_: Live<string>) => new Set<number>(),
      apply: (model, update) => model.add(update.length),
      snapshot: (model) => Uint8Array.from(model),
      isComplete: () => true,
    },
    load: (_turn, _live, model) => hasType<Set<number>>()(model),
    save: (turn) => hasType<{ title: string }>()(turn.state),
    message: (model) => hasType<Set<number>>()(model),
  });
  hasType<LiveObjects<Set<number>, string>>()(editors);

  const rooms = newKind().live({
    load: async (turn, live) => ({ title: turn.state.title, key: live.key }),
    message: (model) => hasType<{ title: string; key: string }>()(model),
  });
  hasType<LiveObjects<{ title: string; key: string }>>()(rooms);

  const chats = newKind().live({ message: (model) => hasType<undefined>()(model) });
  hasType<LiveObjects>()(chats);
  const bare = newKind().live();
  hasType<LiveObjects>()(bare);

  // @ts-expect-error: A snapshot is bytes.
  newKind().live({ updates: { ...ignored, snapshot: () => "text" } });
});
