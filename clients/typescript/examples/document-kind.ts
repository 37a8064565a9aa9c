/**
 * A Yjs document as a live object, with the protocol of `y-websocket`. Leasehold stores its updates.
 * `clients/python/examples/document.py` serves the same documents.
 */

import { Kind, type Live, type LiveConnection, Rejected } from "leasehold";
import * as decoding from "lib0/decoding";
import * as encoding from "lib0/encoding";
import { Awareness, applyAwarenessUpdate, encodeAwarenessUpdate, removeAwarenessStates } from "y-protocols/awareness";
import * as Y from "yjs";

/** A client may bring a whole document in one message. */
export const MAX_MESSAGE_BYTES = 32 * 1024 * 1024;

// A message is one of these headers, followed by bytes with their length.
const SYNC = 0;
const STATE_VECTOR = [SYNC, 0];
const MISSING_UPDATES = [SYNC, 1];
const UPDATE = [SYNC, 2];
const AWARENESS = [1];

type State = { createdAt?: string };
type AwarenessChange = { added: number[]; updated: number[]; removed: number[] };

interface Model {
  doc: Y.Doc;
  /** Who is here. It is never stored. */
  awareness: Awareness;
  /** The connection on which each Yjs client last reported itself. */
  clients: Map<number, unknown>;
}

export const documents = new Kind<State>("document", { initial: () => ({}) });

export const create = documents.method("create", (document) => {
  document.state.createdAt ??= document.now().toISOString();
});

export const remove = documents.method("remove", (document) => document.delete());

export const editors = documents.live<Model>({
  // Only `create` makes a document, so a tab that returns with its copy cannot revive a deleted one.
  mustExist: true,
  maxMessageBytes: MAX_MESSAGE_BYTES,
  updates: {
    create: createModel,
    apply: ({ doc }, update) => Y.applyUpdate(doc, update),
    snapshot: ({ doc }) => Y.encodeStateAsUpdate(doc),
  },
  load: (_, live, model) => relayChanges(model, live),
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

function createModel(live: Live): Model {
  const doc = new Y.Doc();
  const awareness = new Awareness(doc);
  awareness.setLocalState(null);
  live.onEnd(() => doc.destroy());
  return { doc, awareness, clients: new Map() };
}

function relayChanges({ doc, awareness, clients }: Model, live: Live): void {
  // Yjs reports only what is new, also of a message that it has applied in part. The broadcast waits for the save.
  doc.on("update", (update: Uint8Array, sender: LiveConnection) => {
    live.store(update);
    live.broadcast(encode(UPDATE, update), { except: sender });
  });

  // The sender gets its own report too, because `y-websocket` gives up a socket that is silent for 30 s.
  awareness.on("update", ({ added, updated, removed }: AwarenessChange, sender: unknown) => {
    for (const client of [...added, ...updated]) clients.set(client, sender);
    for (const client of removed) clients.delete(client);
    live.broadcast(encode(AWARENESS, encodeAwarenessUpdate(awareness, [...added, ...updated, ...removed])));
  });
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
