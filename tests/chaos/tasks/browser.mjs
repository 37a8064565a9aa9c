// Chromium for demo.py, which posts [account, argument] to /ACTION. Usage: PORT SERVICE_ADDRESS.

import { once } from "node:events";
import { createServer } from "node:http";
import { connect, createServer as createRelay } from "node:net";
import { json } from "node:stream/consumers";
import { launch } from "../../system/page/harness.mjs";

const [port, service] = process.argv.slice(2);

// The connections to the service whose last request asks for an event stream.
const streams = new Set();

// This browser reaches only the loopback address.
const relay = createRelay((near) => {
  const [host, port] = service.split(":");
  const far = connect(Number(port), host).on("error", () => near.destroy());
  near.on("error", () => far.destroy());
  near.on("data", (request) => (request.includes("text/event-stream") ? streams.add(far) : streams.delete(far)));
  near.pipe(far).pipe(near);
}).listen(0, "127.0.0.1");
await once(relay, "listening");

const browser = await launch();
const tabs = new Map();
const errors = [];

async function open(account) {
  const tab = await browser.newPage();
  tab.on("pageerror", (error) => errors.push(error));
  tab.on("dialog", (dialog) => dialog.accept());
  await tab.goto(`http://127.0.0.1:${relay.address().port}/?account=${account}`);
  return tab;
}

const actions = {
  read: (tab, selector) => tab.locator(selector).allTextContents(),
  click: (tab, name) => tab.getByRole("button", { name }).click(),
  async ask(tab, prompt) {
    await tab.getByLabel("Prompt").fill(prompt);
    await actions.click(tab, "Send");
  },
  // The open streams of all tabs pass nothing more, and are not closed.
  silence() {
    for (const far of streams) far.unpipe();
  },
  async reload(tab) {
    await tab.reload();
  },
};

async function act(request) {
  const [account, argument] = await json(request);
  if (!tabs.has(account)) tabs.set(account, await open(account));
  const result = await actions[request.url.slice(1)](tabs.get(account), argument);
  if (errors.length > 0) throw errors[0];
  return result ?? null;
}

createServer(async (request, response) => {
  try {
    response.end(JSON.stringify(request.method === "GET" ? "ready" : await act(request)));
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
}).listen(Number(port), "127.0.0.1");
