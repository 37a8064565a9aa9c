/**
 * A Yjs document as a live object: how it is stored, and the protocol of `y-websocket`.
 *
 * A document can be larger than one save may write, so it is a log of updates. Each save appends one update, in several
 * entries if it is large. The small updates at the log's end are its "run", which a save merges into one when it has
 * grown. Merging keeps deleted text, so the log never gets much smaller than all that was typed.
 */

import { Kind, type Live, type LiveConnection, Rejected, type Turn } from "leasehold";
import * as decoding from "lib0/decoding";
import * as encoding from "lib0/encoding";
import { Awareness, applyAwarenessUpdate, encodeAwarenessUpdate, removeAwarenessStates } from "y-protocols/awareness";
import * as Y from "yjs";

// Base64 adds a third to these sizes. An entry may then have 1 MiB, and a save 4 MiB.
const PART_BYTES = 512 * 1024;
const MAX_MESSAGE_BYTES = 3_100_000;
// A run is merged when it has this many entries or bytes. An update of that size is not small, and ends the run.
const RUN_ENTRIES = 100;
const RUN_BYTES = 64 * 1024;

// A message is one of these headers, followed by bytes with their length.
const SYNC = 0;
const STATE_VECTOR = [SYNC, 0];
const MISSING_UPDATES = [SYNC, 1];
const UPDATE = [SYNC, 2];
const AWARENESS = [1];

type State = { createdAt?: string };
type Entries = { updates: { part: Uint8Array; isLast: boolean } };
type AwarenessChange = { added: number[]; updated: number[]; removed: number[] };

interface Model {
  doc: Y.Doc;
  unsaved: Uint8Array[];
  /** The updates of the run, by the numbers of their entries. */
  run: Map<number, Uint8Array>;
  /** Who is here. It is never stored. */
  awareness: Awareness;
  /** The connection on which each Yjs client last reported itself. */
  clients: Map<number, unknown>;
}

export const documents = new Kind<State, Entries>("document", { initial: () => ({}) });

export const create = documents.method("create", (document) => {
  document.state.createdAt ??= document.now().toISOString();
});

export const remove = documents.method("remove", (document) => document.delete());

export const editors = documents.live<Model>({
  // Only `create` makes a document, so a tab that returns with its copy cannot revive a deleted one.
  mustExist: true,
  maxMessageBytes: MAX_MESSAGE_BYTES,
  load,
  save,
  connect({ doc, awareness }, connection) {
    connection.send(encode(STATE_VECTOR, Y.encodeStateVector(doc)));
    connection.send(encode(AWARENESS, encodeAwarenessUpdate(awareness, [...awareness.getStates().keys()])));
  },
  message(model, connection, data) {
    try {
      if (typeof data === "string") throw new TypeError("expected bytes, not text");
      receive(model, connection, data);
    } catch (error) {
      // A refusal closes only this connection, and tells its client not to return with the same message.
      console.warn(`document ${connection.live.key}: refused a message: ${error}`);
      throw new Rejected("Yjs cannot apply the message");
    }
  },
  disconnect({ awareness, clients }, connection) {
    const gone = [...clients.keys()].filter((client) => clients.get(client) === connection);
    removeAwarenessStates(awareness, gone, connection);
  },
});

async function load(document: Turn<State, Entries>, live: Live): Promise<Model> {
  const doc = new Y.Doc();
  const awareness = new Awareness(doc);
  const model: Model = { doc, unsaved: [], run: new Map(), awareness, clients: new Map() };
  awareness.setLocalState(null);
  live.onEnd(() => doc.destroy());

  const parts: Uint8Array[] = [];
  for await (const [number, { part, isLast }] of document.log("updates").entries()) {
    parts.push(part);
    if (!isLast) continue;
    const update = Buffer.concat(parts.splice(0));
    Y.applyUpdate(doc, update);
    noteStored(model, number, update);
  }

  // Yjs reports only what is new, also of a message that it has applied in part. The broadcast waits for the save.
  doc.on("update", (update: Uint8Array, sender: LiveConnection) => {
    model.unsaved.push(update);
    live.changed();
    live.broadcast(encode(UPDATE, update), { except: sender });
  });

  // The sender gets its own report too, because `y-websocket` gives up a socket that is silent for 30 s.
  awareness.on("update", ({ added, updated, removed }: AwarenessChange, sender: unknown) => {
    for (const client of [...added, ...updated]) model.clients.set(client, sender);
    for (const client of removed) model.clients.delete(client);
    live.broadcast(encode(AWARENESS, encodeAwarenessUpdate(awareness, [...added, ...updated, ...removed])));
  });
  return model;
}

function save(document: Turn<State, Entries>, model: Model): void {
  if (model.unsaved.length === 0) return;
  const log = document.log("updates");
  let update = Y.mergeUpdates(model.unsaved.splice(0));

  // A large update may fill its save, so only a small one takes the run with it.
  const run = [...model.run.values()];
  const runBytes = run.reduce((sum, { length }) => sum + length, 0);
  if (update.length < RUN_BYTES && (run.length >= RUN_ENTRIES || runBytes >= RUN_BYTES)) {
    update = Y.mergeUpdates([...run, update]);
    for (const number of model.run.keys()) log.delete(number);
    model.run.clear();
  }

  for (let start = 0; start < update.length; start += PART_BYTES) {
    const end = start + PART_BYTES;
    log.append({ part: update.subarray(start, end), isLast: end >= update.length });
  }
  noteStored(model, log.last, update);
}

function noteStored({ run }: Model, number: number, update: Uint8Array): void {
  if (update.length < RUN_BYTES) run.set(number, update);
  else run.clear();
}

/** The reader of `y-protocols` is not used, because it only logs an update that cannot be applied. */
function receive({ doc, awareness }: Model, connection: LiveConnection, data: Uint8Array): void {
  const decoder = decoding.createDecoder(data);
  const header = [decoding.readVarUint(decoder)];
  if (header[0] === SYNC) header.push(decoding.readVarUint(decoder));
  const bytes = decoding.readVarUint8Array(decoder);

  switch (header.join()) {
    case STATE_VECTOR.join():
      connection.send(encode(MISSING_UPDATES, Y.encodeStateAsUpdate(doc, bytes)));
      break;
    case MISSING_UPDATES.join():
      apply(doc, connection, bytes);
      break;
    case UPDATE.join(): {
      // An edit can overtake those that it builds on, as after a break. The state vector asks for all of them.
      const isComplete = apply(doc, connection, bytes);
      if (!isComplete) connection.send(encode(STATE_VECTOR, Y.encodeStateVector(doc)));
      break;
    }
    case AWARENESS.join():
      applyAwarenessUpdate(awareness, bytes, connection);
      break;
    default:
      throw new TypeError(`unknown header ${header}`);
  }
}

/**
 * Applies an update, and returns whether all of it fitted. Yjs would keep the rest for later. It is dropped, because it
 * would reach other clients without being stored, and could make their own updates fail.
 */
function apply(doc: Y.Doc, sender: LiveConnection, update: Uint8Array): boolean {
  try {
    Y.applyUpdate(doc, update, sender);
    return !doc.store.pendingStructs && !doc.store.pendingDs;
  } finally {
    doc.store.pendingStructs = null;
    doc.store.pendingDs = null;
  }
}

function encode(header: number[], bytes: Uint8Array): Uint8Array {
  return encoding.encode((encoder) => {
    for (const number of header) encoding.writeVarUint(encoder, number);
    encoding.writeVarUint8Array(encoder, bytes);
  });
}
