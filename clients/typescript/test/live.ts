/** A live room of notes, and a database whose commits the test can hold or refuse. */

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import {
  Kind,
  type Live,
  type LiveConnection,
  type LiveData,
  type LiveOptions,
  ObjectError,
  type Shards,
} from "leasehold";
import type { TestClient, TestOptions } from "leasehold/testkit";
import { Store } from "#internal/objects/store";
import type { Commit } from "#internal/objects/wire";
import { running } from "./chat.js";
import { gate } from "./support.js";

export interface Notes {
  readonly all: string[];
  readonly unsaved: string[];
}
export type Options = LiveOptions<{ topic: string }, Record<string, string>, Notes, string>;

export function edit(notes: Notes, live: Live<string>, note: string): void {
  notes.all.push(note);
  notes.unsaved.push(note);
  live.changed();
}

/** A message that begins with `+` is a note, which all connections hear. `?` asks for the notes. Others are echoed. */
export function onMessage(notes: Notes, connection: LiveConnection<string>, data: LiveData): void {
  if (typeof data === "string" && data.startsWith("+")) {
    edit(notes, connection.live, data);
    connection.live.broadcast(data);
  } else {
    connection.send(data === "?" ? notes.all.join("") : data);
  }
}

export function defineRoom(overrides: Options = {}) {
  const kind = new Kind<{ topic: string }, Record<string, string>>("room", { initial: () => ({ topic: "" }) });
  const marks: string[] = [];
  const rooms = kind.live<Notes, string>({
    async load(room, live) {
      marks.push("load");
      live.onEnd(() => marks.push("end"));
      const stored = await room.log("notes").all();
      return { all: stored.map(([, note]) => note), unsaved: [] };
    },
    save(room, notes) {
      marks.push("save");
      for (const note of notes.unsaved.splice(0)) room.log("notes").append(note);
    },
    connect: (_, { value }) => marks.push(`connect ${value}`),
    message: onMessage,
    disconnect: (_, { value }) => marks.push(`disconnect ${value}`),
    ...overrides,
  });
  const stored = async (key = "a") => (await kind.at(key).log("notes").all()).map(([, note]) => note);
  return { kind, rooms, marks, stored };
}

export async function room(overrides: Options = {}, options: TestOptions = {}) {
  const defined = defineRoom(overrides);
  const kit = await running([defined.kind], { timeoutMs: 30_000, ...options });
  const connect = (name = "ann", key = "a") => kit.cluster.connect(defined.rooms, key, name);
  const enter = async (name?: string, key?: string) => {
    const client = connect(name, key);
    await roundTrip(client);
    return client;
  };
  const who = () => defined.rooms.use("a", (_, live) => live.connections.map(({ value }) => value));
  const metric = (name: string) => metricOf(kit.shards, name);
  return { ...defined, ...kit, connect, enter, who, metric };
}

export async function metricOf(shards: Shards, name: string): Promise<number> {
  const lines = (await shards.metrics()).split("\n");
  return Number(lines.find((line) => line.startsWith(`leasehold_objects_${name} `))?.split(" ")[1]);
}

/** Also shows that no other message was on its way to the client. */
export async function roundTrip(client: TestClient, text = "echo"): Promise<void> {
  client.send(text);
  assert.equal(await client.receive(), text);
}

/** `before` runs ahead of each commit, and may delay or refuse it. `after` runs when one is confirmed. */
export function interceptCommits(t: TestContext) {
  const database = {
    commits: [] as Commit[],
    before: (_: Commit): unknown => undefined,
    after: (_: Commit): unknown => undefined,
    /** Holds all commits until the result is called. */
    hold(): () => void {
      const { opened, open } = gate();
      database.before = () => opened;
      return open;
    },
  };

  const { ask } = Store.prototype;
  async function commit(store: Store, line: Commit) {
    database.commits.push(line);
    await database.before(line);
    const answer = await ask.call(store, line);
    database.after(line);
    return answer;
  }
  Store.prototype.ask = function (this: Store, question, abandon) {
    return (question.type === "commit" ? commit(this, question) : ask.call(this, question, abandon)) as never;
  };
  t.after(() => {
    Store.prototype.ask = ask;
  });
  return database;
}

export function refuseCommit(code: "STORE_UNAVAILABLE" | "OVERLOADED" = "STORE_UNAVAILABLE"): never {
  throw new ObjectError(code, "db.invalid is away");
}

export function notesIn({ entries = [] }: Commit): string[] {
  return entries.flatMap(({ changes }) => changes.map(([, text]) => JSON.parse(text ?? "null")));
}
