// Hocuspocus providers with their default settings, and callers that create documents.

import { setTimeout as sleep } from "node:timers/promises";
import { HocuspocusProvider } from "@hocuspocus/provider";
import * as Y from "yjs";
import { answerCommands, keepCalling, note, plan, pool } from "./clients.mjs";

const TYPING_PAUSE_MS = 100;
const CREATORS = 4;

const lines = (document) => document.getArray("lines");
const open = (key, options) =>
  new HocuspocusProvider({ url: `ws://${plan.gateway}/documents/${key}`, name: key, ...options });

/** Edits a document, and waits until the provider reports no unsynced change. */
function edit(name, key, reloads) {
  let provider;
  let latest;
  let settle;
  const options = {
    onUnsyncedChanges: ({ number }) => number === 0 && settle?.(true),
    onClose({ event }) {
      note("closed", name, { why: String(event.code), value: latest });
      if (!reloads) return;
      provider?.destroy();
      provider = undefined;
      settle?.(false);
    },
  };
  keepCalling(name, key, async (value) => {
    await sleep(TYPING_PAUSE_MS);
    provider ??= open(key, options);
    latest = value;
    return new Promise((resolve) => {
      settle = resolve;
      lines(provider.document).push([value]);
    });
  });
}

async function create(title) {
  const response = await fetch(`http://${plan.gateway}/documents?title=${title}`, { method: "POST" });
  const body = await response.text();
  if (response.status !== 201) throw new Error(`${response.status} ${body}`);
}

// A provider that reconnects sends what the server lacks, which would hide a loss. So each shard has a second document,
// whose editor reloads the page instead: it starts again with nothing.
for (const [index, key] of plan.keys.entries()) {
  const reloads = index % 2 === 1;
  edit(`${reloads ? "reloading" : "reconnecting"}-${index}`, key, reloads);
}
for (let index = 0; index < CREATORS; index++) keepCalling(`creating-${index}`, null, create);

await answerCommands({
  async stored() {
    const { rows } = await pool.query("SELECT name, title, content FROM document");
    return rows.flatMap(({ name, title, content }) => {
      if (!plan.keys.includes(name)) return title === "Untitled" ? [] : [title];
      const document = new Y.Doc();
      if (content) Y.applyUpdate(document, content);
      return lines(document).toArray();
    });
  },
  opens: ({ key, name }) =>
    new Promise((resolve) => {
      open(key, { name, onSynced: () => resolve(true), onAuthenticationFailed: () => resolve(false) });
    }),
  async read(key) {
    const document = new Y.Doc();
    await new Promise((onSynced) => open(key, { document, onSynced }));
    return lines(document).toArray();
  },
});
