/** A Yjs document as a live object. `clients/python/examples/document.py` serves the same documents. */

import { Kind } from "leasehold";
import { liveYjs } from "leasehold/yjs";

/** A client may bring a whole document in one message. */
export const MAX_MESSAGE_BYTES = 32 * 1024 * 1024;

export const documents = new Kind<{ createdAt?: string }>("document", { initial: () => ({}) });

export const create = documents.method("create", (document) => {
  document.state.createdAt ??= document.now().toISOString();
});

export const remove = documents.method("remove", (document) => document.delete());

// Only `create` makes a document, so a tab that returns with its copy cannot revive a deleted one.
export const editors = liveYjs(documents, { mustExist: true, maxMessageBytes: MAX_MESSAGE_BYTES });
