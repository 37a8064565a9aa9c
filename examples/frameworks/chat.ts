/** The chat that express.ts and hono.ts serve. docs/live/rooms.md explains it. */

import { Kind, type Live, Rejected } from "leasehold";

export const rooms = new Kind("room", { initial: () => ({ topic: "" }) });
const usersOf = (live: Live<string>) => live.connections.map(({ value }) => value);

// The types are those of the model, which a chat does not need, and of a connection's value.
export const chats = rooms.live<undefined, string>({
  connect(_, newcomer) {
    const { live, value: user } = newcomer;
    newcomer.send(JSON.stringify({ online: usersOf(live) }));
    live.broadcast(JSON.stringify({ joined: user }), { except: newcomer });
  },
  disconnect: (_, { live, value: user }) => live.broadcast(JSON.stringify({ left: user })),
  message(_, { live, value: user }, text) {
    if (typeof text === "string") live.broadcast(JSON.stringify({ user, text }));
  },
});

/** Stands in for a lookup in your session store, which takes a while. It trusts the cookie, so replace it. */
export async function userOf(cookie = ""): Promise<string> {
  await new Promise((resolve) => setTimeout(resolve, 300));
  if (!cookie.startsWith("user=")) throw new Rejected("log in first");
  return cookie.slice("user=".length);
}
