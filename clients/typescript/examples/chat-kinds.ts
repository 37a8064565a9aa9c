/** The objects of the chat: rooms with their lines and who is there, and users with a rate limit. */

import { Kind, Rejected } from "leasehold";
import { z } from "zod";

const RATE = { lines: 30, withinMs: 10_000 };
const HISTORY = 100;

export const Name = z.string().min(1).max(32);
const Text = z.string().min(1).max(2000);

export type Line = { user: string; text: string };
/** One tab of a user. */
export type Visitor = { id: string; user: string; isTyping?: boolean };

export const rooms = new Kind<object, { lines: Line }>("room", { initial: () => ({}) });
export const users = new Kind("user", { initial: () => ({ postedAt: [] as number[] }) });

/** A line goes through its user's object, so it counts against the rate limit if and only if it reaches the room. */
export const post = users.method("post", { args: [Name, Text] }, (user, room, text) => {
  const now = user.now().getTime();
  const recent = user.state.postedAt.filter((time) => time > now - RATE.withinMs);
  if (recent.length >= RATE.lines) throw new Rejected("slow down", { code: "TOO_FAST" });
  user.state.postedAt = [...recent, now];
  user.send(say, room, { user: user.key, text });
});

const say = rooms.method("say", (room, line: Line) => {
  room.log("lines").append(line);
  room.publish(line);
});

/** A room's model is its latest lines. Who is here, and who types, is only in its connections. */
export const chats = rooms.live<Line[], Visitor, Line>({
  async load(room, live) {
    // An empty message tells a page that its connection works, because its scripts cannot see pings.
    const heartbeat = setInterval(() => live.broadcast(""), 5000);
    live.onEnd(() => clearInterval(heartbeat));
    const latest = await room.log("lines").page({ reverse: true, limit: HISTORY });
    return latest.map(([, line]) => line).reverse();
  },
  event(history, line, live) {
    if (history.push(line) > HISTORY) history.shift();
    live.broadcast(JSON.stringify({ line }));
  },
  // Only the newcomer gets the list of visitors. Sent to all, it would be gigabytes when a large room reconnects.
  connect(history, newcomer) {
    const { live, value: visitor } = newcomer;
    newcomer.send(JSON.stringify({ history, here: live.connections.map(({ value }) => value) }));
    live.broadcast(JSON.stringify({ visitor }), { except: newcomer });
  },
  message(_, { live, value: visitor }, data) {
    visitor.isTyping = data === "typing";
    live.broadcast(JSON.stringify({ visitor }));
  },
  disconnect: (_, { live, value: visitor }) => live.broadcast(JSON.stringify({ left: visitor.id })),
});
