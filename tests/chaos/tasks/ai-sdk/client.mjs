// The AI SDK's chat client for tests/chaos/tasks/demo.py, which posts [account, argument] to /ACTION. Usage: PORT SERVICE_ADDRESS.

import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { Chat } from "@ai-sdk/react";
import { DefaultChatTransport } from "ai";

const PAUSE_MS = 500;
const [port, service] = process.argv.slice(2);
const transport = new DefaultChatTransport({ api: `http://${service}/api/chat` });
const tabs = new Map();

const endOf = (chat) => chat.lastMessage?.metadata?.end ?? null;

// The SDK resumes only when it is told to, so this does that until the answer has its end.
async function open(id, messages, begin) {
  const tab = { chat: new Chat({ id, messages, transport, onError: console.error }), resumes: 0 };
  tabs.set(id, tab);
  await begin(tab.chat);
  while (tabs.get(id) === tab && !endOf(tab.chat)) {
    tab.resumes++;
    await tab.chat.resumeStream();
    await sleep(PAUSE_MS);
  }
}

const actions = {
  ask: (id, text) => void open(id, [], (chat) => chat.sendMessage({ text })),
  reload(id) {
    const { chat } = tabs.get(id);
    void open(id, chat.messages.slice(0, 1), (next) => next.resumeStream());
    return chat.stop();
  },
  read(id) {
    const { chat, resumes } = tabs.get(id);
    const parts = chat.messages.filter((it) => it.role === "assistant").flatMap((it) => it.parts);
    return { id, resumes, text: parts.map((it) => it.text ?? "").join(""), end: endOf(chat) };
  },
};

createServer(async (request, response) => {
  const result = request.method === "GET" ? "ready" : await actions[request.url.slice(1)](...(await json(request)));
  response.end(JSON.stringify(result ?? null));
}).listen(Number(port), "127.0.0.1");
