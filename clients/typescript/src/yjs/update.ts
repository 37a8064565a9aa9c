/**
 * Checks an update before Yjs gets it. Yjs applies a part of a bad update, ignores what follows an update's end, and sets
 * aside what builds on something that it lacks. It would show that to a newcomer without reporting it for storage.
 */

import { createDecoder } from "lib0/decoding";
import * as Y from "yjs";
import { checkEnd } from "./protocol.js";

export type Update = ReturnType<typeof Y.decodeUpdate> & { readonly bytes: Uint8Array };

/** Throws for an update that Yjs would ignore in part, or fail to apply. */
export function readUpdate(bytes: Uint8Array): Update {
  const { structs, ds } = decodeWhole(bytes);
  for (const struct of structs) {
    const { client, clock } = struct.id;
    if (struct.length === 0) throw new RangeError("an insertion is empty");
    if (neededBy(struct).some((id) => id.client === client && id.clock >= clock)) {
      throw new RangeError("an insertion builds on a later one");
    }
  }

  for (const spans of ds.clients.values()) {
    if (spans.some(({ len }) => len === 0)) throw new RangeError("a deletion is empty");
  }
  return { bytes, structs: structs.filter((struct) => !(struct instanceof Y.Skip)), ds };
}

/** Yjs does not say how far it has read. So it gets a constructor that gives it our own decoder. */
function decodeWhole(bytes: Uint8Array): ReturnType<typeof Y.decodeUpdate> {
  const input = createDecoder(bytes);
  function OwnDecoder(): Y.UpdateDecoderV1 {
    return new Y.UpdateDecoderV1(input);
  }

  const decoded = Y.decodeUpdateV2(bytes, OwnDecoder as unknown as typeof Y.UpdateDecoderV1);
  checkEnd(input);
  return decoded;
}

function neededBy(struct: Y.AbstractStruct): Y.ID[] {
  if (!(struct instanceof Y.Item)) return [];
  return [struct.origin, struct.rightOrigin, struct.parent].filter((id) => id instanceof Y.ID);
}

/** Whether all that `update` builds on is in `doc`, or in the update itself. */
export function fits(doc: Y.Doc, { structs, ds }: Update): boolean {
  const newEnds = new Map<number, number>();
  const endOf = (client: number): number => newEnds.get(client) ?? Y.getState(doc.store, client);

  for (const { id, length } of structs) {
    const end = endOf(id.client);
    if (id.clock > end) return false;
    newEnds.set(id.client, Math.max(end, id.clock + length));
  }

  for (const struct of structs) {
    if (neededBy(struct).some(({ client, clock }) => clock >= endOf(client))) return false;
  }

  for (const [client, spans] of ds.clients) {
    if (spans.some(({ clock, len }) => clock + len > endOf(client))) return false;
  }
  return true;
}

/** Whether `update` goes on from the last insertion that `doc` has of some client. */
export function inserts(doc: Y.Doc, { structs }: Update): boolean {
  return structs.some(({ id, length }) => {
    const end = Y.getState(doc.store, id.client);
    return id.clock <= end && end < id.clock + length;
  });
}

/** Applies what fits of `update`, and drops the rest. Returns whether all of it has fitted. */
export function applyWhatFits(doc: Y.Doc, update: Update, origin: unknown): boolean {
  // What is set aside now is stored: the general API can have stored an update before those that it builds on.
  const stored = takeSetAside(doc);
  let isWhole: boolean;
  try {
    Y.applyUpdate(doc, update.bytes, origin);
  } finally {
    isWhole = takeSetAside(doc).length === 0;
    for (const bytes of stored) Y.applyUpdateV2(doc, bytes);
  }
  return isWhole;
}

function takeSetAside({ store }: Y.Doc): Uint8Array[] {
  const updates = [store.pendingStructs?.update, store.pendingDs].filter((bytes) => bytes instanceof Uint8Array);
  store.pendingStructs = null;
  store.pendingDs = null;
  return updates;
}
