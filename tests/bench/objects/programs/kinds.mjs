// The twin of kinds.py. `say` is for the comparison with workerd.

import { Kind } from "../../../../clients/typescript/dist/index.js";

export const LINE = "0123456789".repeat(10);

export const counters = new Kind("counter", { initial: () => ({ n: 0 }) });
export const rooms = new Kind("room", { initial: () => ({}) });
const senders = new Kind("sender", { initial: () => ({}) });
const receivers = new Kind("receiver", { initial: () => ({}) });
export const kinds = [counters, rooms, senders, receivers];

export const increment = counters.method("increment", (counter) => ++counter.state.n);

export const say = rooms.method("say", (room, text) => room.log("chat").append(text));

export const append = rooms.method("append", (room, lines) => {
  for (let at = 0; at < lines; at++) room.log("chat").append(LINE);
});

export const send = senders.method("send", (sender, number) => {
  sender.log("sent").append(number);
  sender.send(receive, `to-${sender.key}`, number);
});

const receive = receivers.method("receive", (receiver, number) => {
  receiver.log("received").append(number);
});
