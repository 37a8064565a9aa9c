/** The objects of the chat: rooms with their lines and who is there, and users with a rate limit. */

import { Kind, Rejected } from "leasehold";
import { z } from "zod";

const RATE = { lines: 30, withinMs: 10_000 };
const PRESENT_MS = 15_000;

const Name = z.string().min(1).max(32);
const Text = z.string().min(1).max(2000);

export interface Line {
  user: string;
  text: string;
}

export const rooms = new Kind<object, { lines: Line; here: true }>("room", { initial: () => ({}) });
export const users = new Kind("user", { initial: () => ({ postedAt: [] as number[] }) });

/**
 * A line is posted through its user's object, so it counts against the rate limit if and only if it reaches the room.
 */
export const post = users.method("post", { args: [Name, Text] }, (user, room, text) => {
  const now = user.now().getTime();
  const recent = user.state.postedAt.filter((time) => time > now - RATE.withinMs);
  if (recent.length >= RATE.lines) throw new Rejected("slow down", { code: "TOO_FAST" });
  user.state.postedAt = [...recent, now];
  user.send(say, room, { user: user.key, text });
});

const say = rooms.method("say", (room, line: Line) => room.log("lines").append(line));

/** Marks a user as present. Each visit replaces that user's timer, so only a user who stays away expires. */
export const visit = rooms.method("visit", { args: [Name] }, (room, user) => {
  room.map("here").put(user, true);
  room.schedule({ afterMs: PRESENT_MS, name: user }, expire, room.key, user);
});

const expire = rooms.method("expire", (room, user: string) => room.map("here").delete(user));

/** Lists everybody in a room. */
export async function present(room: string): Promise<string[]> {
  const here = await rooms.at(room).map("here").all();
  return here.map(([name]) => name);
}
