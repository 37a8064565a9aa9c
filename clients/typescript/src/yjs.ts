/**
 * Shared documents for Yjs's stock client `y-websocket`. It needs the packages `yjs` and `lib0`.
 *
 * Whatever a client has heard, and each import that has returned, is what a newcomer gets.
 */

import * as Y from "yjs";
import type { Awaitable } from "./core/service.js";
import { refuse } from "./objects/checks.js";
import type { Kind } from "./objects/definitions/kind.js";
import type { AnyEntries } from "./objects/definitions/turn.js";
import { Rejected } from "./objects/errors.js";
import type { LiveDocumentOptions, LiveObjects } from "./objects/live/api.js";
import { MAX_UPDATE_BYTES } from "./objects/updates/format.js";
import { Loader } from "./yjs/loader.js";
import { refusingMalformed } from "./yjs/protocol.js";
import { Room } from "./yjs/room.js";
import { applyWhatFits, fits, readUpdate } from "./yjs/update.js";

const TAKEN_OPTIONS = ["updates", "connect", "message", "disconnect"] as const;

/** The options of {@link liveYjs}: those of a live document whose model is a `Y.Doc`, and who may use it. */
export interface YjsOptions<T, E = AnyEntries, Value = unknown, Event = unknown>
  extends Omit<LiveDocumentOptions<T, E, Y.Doc, Value, Event>, "updates" | "connect" | "message" | "disconnect"> {
  /** Whether `user`, the value given to `accept`, may connect. If not, the socket is closed with 4403. Default: all may. */
  mayRead?: (user: Value, key: string) => Awaitable<boolean>;
  /**
   * Whether `user` may change the document. It is asked for each update. If not, an insertion closes the socket with
   * 4403. A deletion is dropped, and answered with "permission denied". Default: all may.
   */
  mayWrite?: (user: Value, key: string) => Awaitable<boolean>;
}

/**
 * Makes the objects of `kind` Yjs documents with presence, as {@link Kind.live} does for other models. Each edit that you
 * make to a `Y.Doc`, as in `load` or `use`, is stored and sent to the clients. Events are dropped unless `event` is given.
 */
export function liveYjs<T, E = AnyEntries, Value = unknown, Event = unknown>(
  kind: Kind<T, E>,
  options: YjsOptions<T, E, Value, Event> = {},
): LiveObjects<Y.Doc, Value> {
  const { mayRead = () => true, mayWrite = () => true, load, ...others } = options;
  for (const [name, hook] of Object.entries({ mayRead, mayWrite, load })) {
    if (hook !== undefined && typeof hook !== "function") refuse(name, hook, "a function");
  }
  for (const name of TAKEN_OPTIONS) if (name in options) refuse("options", name, "none that liveYjs sets itself");

  const loaders = new WeakMap<Y.Doc, Loader>();
  const loaderOf = (doc: Y.Doc): Loader => loaders.get(doc) as Loader;
  const rooms = new WeakMap<Y.Doc, Room>();
  const roomOf = (doc: Y.Doc): Room => rooms.get(doc) as Room;
  return kind.live<Y.Doc, Value, Event>({
    // By default an event goes to the clients as text, which `y-websocket` cannot read.
    event() {},
    ...others,
    updates: {
      create(live) {
        const doc = new Y.Doc();
        live.onEnd(() => doc.destroy());
        loaders.set(doc, new Loader(doc));
        return doc;
      },
      apply: (doc, update) => loaderOf(doc).add(update),
      snapshot: (doc) => Y.encodeStateAsUpdate(doc),
      // Yjs puts what it has set aside into a snapshot too.
      isComplete: () => true,
    },
    load(turn, live, doc) {
      loaderOf(doc).flush();
      rooms.set(doc, new Room(doc, live));
      return load?.(turn, live, doc);
    },
    connect: (doc, connection) => roomOf(doc).connect(connection, mayRead),
    message: (doc, connection, data) => roomOf(doc).receive(connection, data, mayWrite),
    disconnect: (doc, connection) => roomOf(doc).disconnect(connection),
  });
}

/**
 * Adds an update or a whole document, and returns once it is stored. Repeating it changes nothing. The key's shard must
 * be served here, as for {@link LiveObjects.use}.
 *
 * With `mustExist`, create the object first. If your `save` throws, each attempt gets `OutcomeUnknown`, and the log has
 * the error. Convert an update in the encoding V2 with `Y.convertUpdateFormatV2ToV1`.
 * @param update Up to 64 MiB in the encoding V1, as `Y.encodeStateAsUpdate` gives it.
 * @throws Rejected with the code `INVALID_UPDATE`, `INCOMPLETE_UPDATE` or `TOO_LARGE`. Nothing has changed then.
 */
export async function importUpdate<Value>(
  editors: LiveObjects<Y.Doc, Value>,
  key: string,
  update: Uint8Array,
): Promise<void> {
  if (!(update instanceof Uint8Array)) throw new TypeError("update: expected a Uint8Array");
  if (update.length > MAX_UPDATE_BYTES) {
    throw new Rejected(`the update has ${update.length} bytes, and may have ${MAX_UPDATE_BYTES}`, {
      code: "TOO_LARGE",
    });
  }
  const checked = refusingMalformed("the update", () => readUpdate(update));

  await editors.use(key, (doc) => {
    if (fits(doc, checked) && applyWhatFits(doc, checked, null)) return;
    const message = "the update builds on others that the document lacks; import those first";
    throw new Rejected(message, { code: "INCOMPLETE_UPDATE" });
  });
}

/** Gives the stored document as one update, from any process. An unknown key has an empty one. */
export async function exportDocument<T, E>(kind: Kind<T, E>, key: string): Promise<Uint8Array> {
  const doc = new Y.Doc();
  const loader = new Loader(doc);
  for await (const update of kind.at(key).updates()) loader.add(update);
  loader.flush();
  return Y.encodeStateAsUpdate(doc);
}
