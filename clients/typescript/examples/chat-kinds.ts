/** The objects of the chat: rooms with their lines and who is there, and users with a rate limit. */

import { Kind, type Live, Rejected } from "leasehold";
import { z } from "zod";

const RATE = { lines: 30, withinMs: 10_000 };
const HISTORY = 100;

export const Name = z.string().min(1).max(32);
const Text = z.string().min(1).max(2000);

export type Line = { user: string; text: string };
type Visitor = { user: string; isTyping?: boolean };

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
  connect(history, connection) {
    connection.send(JSON.stringify({ history }));
    showVisitors(connection.live);
  },
  message(_, { value, live }, data) {
    value.isTyping = data === "typing";
    showVisitors(live);
  },
  disconnect: (_, { live }) => showVisitors(live),
});

function showVisitors(live: Live<Visitor>): void {
  live.broadcast(JSON.stringify({ here: live.connections.map(({ value }) => value) }));
}
