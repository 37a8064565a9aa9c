// The clients of editors.py: stock `y-websocket` providers, and tabs in Chromium. Each has a name, and editors.py posts
// [name, …arguments] to /ACTION. Usage: PORT SERVICE_ADDRESS.

import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { connect, createServer as createRelay } from "node:net";
import { json } from "node:stream/consumers";
import { launch } from "../../system/page/harness.mjs";

const require = createRequire(new URL("../../../clients/typescript/", import.meta.url));
const WebSocket = require("ws");
const { WebsocketProvider } = require("y-websocket");
const Y = require("yjs");

const TYPING_PAUSE_MS = 50;
const [port, service] = process.argv.slice(2);

// Each provider listens for the exit.
process.setMaxListeners(0);

class Editor {
  doc = new Y.Doc();
  text = this.doc.getText("text");
  closes = [];
  typed = 0;

  constructor(name, key) {
    this.name = name;
    const options = { WebSocketPolyfill: WebSocket, disableBc: true };
    this.provider = new WebsocketProvider(`ws://${service}/documents`, key, this.doc, options);
    this.provider.on("connection-close", (event) => this.closes.push(event?.code ?? null));
  }

  status() {
    const { provider, closes, typed, text } = this;
    const digest = createHash("sha256").update(text.toString()).digest("hex");
    return { synced: provider.synced, returns: provider.shouldConnect, closes, typed, length: text.length, digest };
  }

  words() {
    return this.text.toString().split(" ").filter(Boolean);
  }

  // Types the words NAME:1, NAME:2 and so on, connected or not.
  startTyping() {
    this.typing = setInterval(() => this.append(`${this.name}:${++this.typed} `), TYPING_PAUSE_MS);
  }

  append(part, times = 1) {
    this.text.insert(this.text.length, part.repeat(times));
  }

  appendRandom(length) {
    this.append(randomBytes(length).toString("base64").slice(0, length));
  }

  length() {
    return this.text.length;
  }

  erase(length) {
    this.text.delete(this.text.length - length, length);
  }

  sendBytes(bytes) {
    this.provider.ws.send(Uint8Array.from(bytes));
  }

  sendZeros(length) {
    this.provider.ws.send(new Uint8Array(length));
  }

  // From now on, notes the longest time in which the document does not change.
  watchPauses() {
    this.changedAt = performance.now();
    this.longestPauseMs = 0;
    this.doc.on("update", () => {
      this.longestPauseMs = this.longestPause();
      this.changedAt = performance.now();
    });
  }

  longestPause() {
    return Math.max(this.longestPauseMs, performance.now() - this.changedAt);
  }

  // Sends only the second of two edits, as happens when a client types just after it has returned.
  skipAnEdit() {
    this.doc.transact(() => this.append("skipped "), this.provider);
    this.append("sent ");
  }

  disconnect() {
    this.provider.disconnect();
  }

  connect() {
    this.provider.connect();
  }

  neverReturn() {
    this.provider.shouldReconnect = () => false;
  }

  leave() {
    clearInterval(this.typing);
    this.provider.destroy();
  }
}

class Tab {
  sockets = 0;

  constructor(page) {
    this.page = page;
    page.on("websocket", () => this.sockets++);
    page.on("dialog", (dialog) => dialog.accept());
    page.on("pageerror", (error) => faults.push(error));
    page.on("request", (it) => new URL(it.url()).hostname !== "127.0.0.1" && faults.push(new Error(it.url())));
  }

  status() {
    return { path: new URL(this.page.url()).pathname, sockets: this.sockets };
  }

  // All that the page has shown as its status.
  statuses() {
    return this.page.evaluate(() => window.statuses);
  }

  read(selector) {
    return this.page.locator(selector).evaluate((element) => element.value ?? element.textContent);
  }

  click(name) {
    return this.page.getByRole("button", { name }).click();
  }

  isEnabled(name) {
    return this.page.getByRole("button", { name }).isEnabled();
  }

  fill(selector, text) {
    return this.page.fill(selector, text);
  }

  // Types at the cursor.
  type(text) {
    return this.page.locator("textarea").pressSequentially(text);
  }

  // The text area is hidden, because Chromium would take long to lay out megabytes.
  paste(length) {
    return this.page.locator("textarea").evaluate((area, length) => {
      area.hidden = true;
      area.value += "x".repeat(length);
      area.dispatchEvent(new Event("input"));
    }, length);
  }

  // Returns when the page's own clock has gone on so far. A timer that was due before has then run.
  pass(ms) {
    return this.page.evaluate((ms) => new Promise((wake) => setTimeout(wake, ms)), ms);
  }

  leave() {
    return this.page.close();
  }
}

// The browser reaches only the loopback address.
const relay = createRelay({ allowHalfOpen: true }, (near) => {
  const [host, port] = service.split(":");
  const far = connect({ host, port: Number(port), allowHalfOpen: true }).on("error", () => near.destroy());
  near.on("error", () => far.destroy());
  near.pipe(far).pipe(near);
}).listen(0, "127.0.0.1");
await once(relay, "listening");

const clients = new Map();
// Script errors of pages, and their requests to other hosts.
const faults = [];
let browser;

function recordStatuses() {
  window.statuses = [];
  const record = () => window.statuses.push(document.querySelector("#here")?.textContent);
  new MutationObserver(record).observe(document, { childList: true, subtree: true });
}

async function openTab(path) {
  browser ??= await launch();
  const tab = new Tab(await browser.newPage());
  await tab.page.addInitScript(recordStatuses);
  await tab.page.goto(`http://127.0.0.1:${relay.address().port}${path}`);
  return tab;
}

async function act(action, name, ...args) {
  if (action === "openEditor") clients.set(name, new Editor(name, ...args));
  else if (action === "openTab") clients.set(name, await openTab(...args));
  else return clients.get(name)[action](...args);
}

createServer(async (request, response) => {
  try {
    const result = request.method === "GET" ? "ready" : await act(request.url.slice(1), ...(await json(request)));
    if (faults.length > 0) throw faults[0];
    response.end(JSON.stringify(result ?? null));
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
}).listen(Number(port), "127.0.0.1");
