// Stock `y-websocket` clients of notes.py and notes.mjs, and calls of their routes. SERVICE has the address.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";

const require = createRequire(new URL("../../../../clients/typescript/", import.meta.url));
const WebSocket = require("ws");
const { WebsocketProvider } = require("y-websocket");
export const Y = require("yjs");
export const decoding = require("lib0/decoding");
export const encoding = require("lib0/encoding");

const { SERVICE } = process.env;
const PATIENCE_MS = 90_000;

// Each provider listens for the exit.
process.setMaxListeners(0);

export async function until(what, isDone) {
  const deadline = performance.now() + PATIENCE_MS;
  while (!(await isDone())) {
    assert.ok(performance.now() < deadline, `waited in vain for ${what}`);
    await sleep(10);
  }
}

/** A document that lists its own edits in `updates`. */
export function author() {
  const doc = new Y.Doc();
  const updates = [];
  doc.on("update", (update, _origin, _doc, { local }) => local && updates.push(update));
  return { doc, updates, text: doc.getText("text") };
}

export function docOf(update) {
  const doc = new Y.Doc();
  Y.applyUpdate(doc, update);
  return doc;
}

/** All that a user can see. It tells a BigInt from a number, and keeps the order of an object's keys. */
export function contentOf(doc) {
  return shown([doc.getText("text"), doc.getMap("map"), doc.getArray("list"), doc.getXmlFragment("xml")]);
}

function shown(value) {
  if (value instanceof Y.Text) return value.toDelta().map(shownPart);
  if (value instanceof Y.Map) return [...value.keys()].sort().map((key) => [key, shown(value.get(key))]);
  if (value instanceof Y.XmlFragment) return [value.nodeName, shown(value.toArray())];
  if (value instanceof Y.Array) return shown(value.toArray());
  if (value instanceof Y.Doc) return shown([value.guid, value.meta]);
  if (Array.isArray(value)) return value.map(shown);
  return inspect(value, { depth: null, maxStringLength: null });
}

/** A lone surrogate becomes U+FFFD when it leaves its author. */
function shownPart({ insert, attributes = {} }) {
  const format = shown(Object.entries(attributes).sort());
  return [typeof insert === "string" ? insert.toWellFormed() : shown(insert), format];
}

export class Note {
  #tabs = [];

  constructor(key) {
    this.key = key;
  }

  async #call(action, body) {
    const method = body === undefined ? "GET" : "POST";
    const signal = AbortSignal.timeout(PATIENCE_MS);
    return await fetch(`http://${SERVICE}/notes/${this.key}/${action}`, { method, body, signal });
  }

  async #read(action) {
    const response = await this.#call(action);
    assert.equal(response.status, 200);
    return response;
  }

  /** Gives "stored", or the code of a refusal. */
  async post(action, body) {
    const response = await this.#call(action, body);
    const text = await response.text();
    if (response.ok) return "stored";
    assert.equal(response.status, 422, text);
    return JSON.parse(text).code;
  }

  async export() {
    return new Uint8Array(await (await this.#read("export")).arrayBuffer());
  }

  async savedText() {
    return await (await this.#read("saved")).json();
  }

  /** A stock client that has got the document. */
  async tab(user = "writer", doc = new Y.Doc()) {
    const tab = this.connect(user, doc);
    await until(`${user} to get the document`, () => tab.provider.synced);
    return tab;
  }

  connect(user, doc = new Y.Doc()) {
    const tab = new Tab(this.key, user, doc);
    this.#tabs.push(tab);
    return tab;
  }

  /** All clients go offline, because they would send again what is lost. Gives what a newcomer gets after a load. */
  async reload() {
    for (const tab of this.#tabs) tab.provider.disconnect();
    await until("the instance to end", async () => (await (await this.#call("live")).text()) === "false");

    const newcomer = await this.tab("newcomer");
    newcomer.provider.destroy();
    return newcomer.doc;
  }

  close() {
    for (const { provider, doc } of this.#tabs) {
      provider.destroy();
      doc.destroy();
    }
  }
}

class Tab {
  /** The code of each close by the server. */
  closes = [];
  /** The updates that the server has sent. */
  heard = [];
  denials = 0;

  constructor(key, user, doc) {
    const options = { WebSocketPolyfill: WebSocket, disableBc: true, params: { user }, maxBackoffTime: 200 };
    this.provider = new WebsocketProvider(`ws://${SERVICE}/notes`, key, doc, options);
    this.provider.on("connection-close", (event) => event && this.closes.push(event.code));
    this.doc = doc;
    this.text = doc.getText("text");
    this.awareness = this.provider.awareness;

    const { messageHandlers } = this.provider;
    const [onSync] = messageHandlers;
    messageHandlers[0] = (encoder, decoder, ...others) => {
      const copy = decoding.clone(decoder);
      const isUpdate = decoding.readVarUint(copy) > 0;
      if (isUpdate) this.heard.push(decoding.readVarUint8Array(copy));
      onSync(encoder, decoder, ...others);
    };
    messageHandlers[2] = () => this.denials++;
  }

  /** Sends a header, and a body with its length. */
  send(header, body) {
    const encoder = encoding.createEncoder();
    for (const byte of header) encoding.writeUint8(encoder, byte);
    encoding.writeVarUint8Array(encoder, Uint8Array.from(body));
    this.provider.ws.send(encoding.toUint8Array(encoder));
  }

  /** Makes an edit that the provider does not send. */
  editUnsent(edit) {
    this.doc.transact(edit, this.provider);
  }

  sees(other) {
    return this.awareness.getStates().has(other.doc.clientID);
  }

  async awaitText(text) {
    await until(`the text ${text}`, () => this.text.toString() === text);
  }

  async awaitRefusal() {
    await until("a close", () => this.closes.length > 0);
    assert.deepEqual(this.closes, [4403]);
  }
}
