/**
 * Next.js compiles its routes apart from the server, and so evaluates this module twice. A call through a second
 * definition fails with "another copy of it has joined". So the kinds are defined once, and kept in `globalThis`.
 */

import { Kind } from "leasehold";

function define() {
  const rooms = new Kind("room", { initial: () => ({ topic: "" }) });
  const chats = rooms.live({
    message(_, { live, value: user }, text) {
      if (typeof text === "string") live.broadcast(JSON.stringify({ user, text }));
    },
  });
  const setTopic = rooms.method("set_topic", (room, topic) => {
    room.state.topic = topic;
    room.publish({ topic });
  });
  return { rooms, chats, setTopic };
}

globalThis.chat ??= define();
export const { rooms, chats, setTopic } = globalThis.chat;
