/** A small chat as kinds, on a testkit with one shard. Each test gets new definitions. */

import { type AnyKind, Kind, Rejected } from "leasehold";
import { type TestOptions, TestShards } from "leasehold/testkit";
import { gate, LONG_MS, recorder } from "./support.js";

export const DAY_MS = 86_400_000;

export interface Line {
  user: string;
  text: string;
}

export function defineChat() {
  const rooms = new Kind<{ topic: string }, { chat: Line; here: number }>("room", { initial: () => ({ topic: "" }) });
  const users = new Kind("user", { initial: () => ({ points: 0 }) });
  const say = rooms.method("say", (room, user: string, text: string) => {
    if (!text) throw new Rejected("say something", { code: "EMPTY" });
    room.send(award, user, 1);
    room.schedule({ afterMs: 30 * DAY_MS, name: "tidy" }, tidy, room.key);
    return room.log("chat").append({ user, text });
  });
  const tidy = rooms.method("tidy", async (room) => {
    const chat = room.log("chat");
    if (await chat.deleteRange({ before: chat.last - 1, limit: 2 })) room.send(tidy, room.key);
  });
  const award = users.method("award", (user, points: number) => {
    user.state.points += points;
    return user.state.points;
  });
  return { rooms, users, say, tidy, award };
}

export async function running(kinds: AnyKind[], options: TestOptions = {}, shardCount = 1) {
  const { logger, logs } = recorder();
  const cluster = new TestShards(undefined, shardCount, { kinds, graceMs: LONG_MS, logger, ...options });
  await cluster.assignAll();
  /** Moves the shard away and back, so that the next turn reads the row. */
  const move = () => cluster.revoke(0).then(() => cluster.assign(0));
  return { cluster, shards: cluster.shards, logs, move };
}

export async function chat(options: TestOptions = {}, shardCount = 1) {
  const defined = defineChat();
  return { ...defined, ...(await running([defined.rooms, defined.users], options, shardCount)) };
}

/** Keeps the key's turn until `finish`. */
export async function occupy(kind: AnyKind, key: string) {
  const [begun, { opened, open: finish }] = [gate(), gate()];
  const done = kind.open(key, () => {
    begun.open();
    return opened;
  });
  await begun.opened;
  return { finish, done };
}
