// Socket.IO clients. In each room one has the default transports, and one never leaves long polling.

import { io } from "socket.io-client";
import { answerCommands, keepCalling, note, plan, pool } from "./clients.mjs";

const open = (room, options) =>
  io(`http://${plan.gateway}`, { query: { room }, forceNew: true, retries: 5, ackTimeout: 30_000, ...options });

function talk(name, room, options) {
  const socket = open(room, options);
  let latest;
  socket.on("disconnect", (reason, details) => {
    note("closed", name, { why: String(details?.context?.code ?? reason), value: latest });
  });
  // Faults begin after the first call, and must find a WebSocket.
  const upgraded = new Promise((resolve) => socket.io.on("open", () => socket.io.engine.once("upgrade", resolve)));
  keepCalling(name, room, async (value) => {
    if (!options?.transports) await upgraded;
    latest = value;
    return socket.emitWithAck("say", value);
  });
}

for (const room of plan.keys) {
  talk(`default-${room}`, room);
  talk(`polling-${room}`, room, { transports: ["polling"] });
}

await answerCommands({
  stored: async () => (await pool.query("SELECT id FROM chat_message")).rows.map(({ id }) => id),
  read: (room) => open(room).emitWithAck("history"),
});
