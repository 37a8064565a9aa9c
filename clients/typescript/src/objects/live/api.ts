/** Live objects, as the service sees them: a model in the owner's memory, and the sockets that are connected to it. */

import type { Awaitable } from "../../core/service.js";
import type { Turn } from "../definitions/api.js";
import type { AnyEntries } from "../definitions/turn.js";

/** A message: text or bytes. */
export type LiveData = string | Uint8Array;

/**
 * The options of {@link Kind.live}. `T` and `E` are the kind's. `Model` is what `load` returns, `Value` is what each
 * connection carries, and `Event` is what turns publish.
 *
 * `connect`, `message` and `disconnect` may be async. Those of one connection run in order, and each has 30 s. An error
 * closes only that connection: with 4403 if it is a `Rejected`, and otherwise as a rule with 1011.
 *
 * An error of Leasehold that a handler lets through closes with 1012 if it is `NotMine`, `OUTCOME_UNKNOWN`,
 * `VERSION_CONFLICT` or `TURN_CANCELLED`. It closes with 1013 if it is `STORE_UNAVAILABLE`, `TABLE_UNAVAILABLE`,
 * `OVERLOADED`, `BACKLOG_FULL` or `UNREACHABLE`.
 */
export interface LiveOptions<T, E = AnyEntries, Model = undefined, Value = unknown, Event = unknown> {
  /**
   * Makes the model, once for all who arrive meanwhile. It is a turn that must not write, and has 30 s. The model may
   * keep `turn.state`, whose changes this turn does not store. Throw `Rejected` to refuse the arrivals. Default: the
   * model is `undefined`.
   */
  load?: (turn: Turn<T, E>, live: Live<Value>) => Awaitable<Model>;
  /**
   * Writes the model's changes after {@link Live.changed}. It is a turn that must not return a promise, and is never
   * run again for the same changes. If it throws or writes too much, the instance ends. The connections whose messages
   * made the changes are closed with 4422 and the others with 1012, or all with 4422 if no message made any.
   *
   * One save may put or delete 10,000 entries, have 1,000 sends and events, and write 4 MiB of entries, arguments and
   * events. Refuse a larger change in `message`.
   *
   * After another turn has changed the state, it may run once although the model is unchanged. That shows whether it
   * writes the state.
   */
  save?: (turn: Turn<T, E>, model: Model) => unknown;
  /**
   * Updates the model after another turn has changed the state or entries, and before the next save. It is a turn like
   * `load`. Without it, the instance ends when another turn changes something that `save` writes. It also ends for a
   * log or map that `load` has opened, unless that turn publishes to the handler `event`.
   */
  reload?: (turn: Turn<T, E>, model: Model) => unknown;
  /**
   * Runs first for each connection. The client hears nothing of the instance until this sends to it or returns.
   *
   * The client gets what others have sent meanwhile before the first message of this handler, and events after the
   * last. Both are dropped if it throws or closes the connection. To give a reason, send it and close with no `await`
   * in between.
   */
  connect?: (model: Model, connection: LiveConnection<Value>) => unknown;
  /** Runs for each message. Default: messages are ignored. */
  message?: (model: Model, connection: LiveConnection<Value>, data: LiveData) => unknown;
  /** Runs once for each `connect` that has returned, when the connection is no longer listed. */
  disconnect?: (model: Model, connection: LiveConnection<Value>) => unknown;
  /**
   * Gets what a turn has published, after its commit. It must not return a promise. After an error the model has missed
   * the event, so the instance saves and ends with 1011. Default: the event's JSON goes to all connections as text.
   */
  event?: (model: Model, event: Event, live: Live<Value>) => unknown;
  /** Refuses arrivals with 4404 if the object is not stored. Default: `false`. */
  mustExist?: boolean;
  /**
   * Sends at once, and saves this long after the first unsaved change. A crash then loses changes that clients have
   * seen. Default: sends wait for the save.
   */
  saveDelayMs?: number;
  /** An instance ends when it has had no connection and no `use` for this long. Default: 5,000. */
  idleMs?: number;
  /** A larger message closes its connection with 1009. Default: 512 KiB. */
  maxMessageBytes?: number;
  /** How long a save's commit is sent again while the database is away. Default: 30,000. */
  retryMs?: number;
  /**
   * Replaces the code of each close that Leasehold makes, for clients that stay away only after a code of their own. It
   * does not apply to {@link LiveConnection.close}. If it throws or gives an invalid code, that is logged, and the code
   * stays. Default: all codes stay.
   *
   * It also does not apply to a close that `ws` makes itself, as when its `maxPayload` is below `maxMessageBytes`.
   */
  closeCode?: (code: number) => number;
}

/** How a model such as a Loro or Automerge document is made from updates. None of these may return a promise. */
export interface LiveUpdates<Model, Value = unknown> {
  /** Makes an empty model. */
  create(live: Live<Value>): Model;
  /** Applies a stored update or snapshot to `model`, in place. If it throws or returns a new model, the load fails. */
  apply(model: Model, update: Uint8Array): unknown;
  /**
   * Gives the whole model as one update, of up to 64 MiB. It replaces the stored updates when that pays. If it throws
   * or is too large, that is logged, and the updates stay.
   */
  snapshot(model: Model): Uint8Array;
  /**
   * Whether a snapshot would have all stored updates. Only then does one replace them. A library sets an update aside
   * until those that it builds on have come, and may leave it out of a snapshot. Only you can ask the library, so the
   * default is `false`.
   */
  isComplete?(model: Model): boolean;
}

/** The options of {@link Kind.live} for a model whose updates Leasehold stores. Hand each to {@link Live.store}. */
export interface LiveDocumentOptions<T, E = AnyEntries, Model = unknown, Value = unknown, Event = unknown>
  extends Omit<LiveOptions<T, E, Model, Value, Event>, "load" | "maxMessageBytes"> {
  /** Makes the model from its stored updates, and a snapshot from the model. */
  updates: LiveUpdates<Model, Value>;
  /** Reads whatever else the model needs, after the stored updates have been applied. See {@link LiveOptions.load}. */
  load?: (turn: Turn<T, E>, live: Live<Value>, model: Model) => unknown;
  /** A larger message closes its connection with 1009. Default: 64 MiB. */
  maxMessageBytes?: number;
}

/** The instances of one kind. Each key has at most one, at its owner. */
export interface LiveObjects<Model = undefined, Value = unknown> {
  /**
   * Connects an open socket to the key's instance, which is loaded if necessary. Any failure closes the socket, and the
   * code says whether the client should return: not after 1009, or after a code from 4000.
   *
   * A WebSocket of the package `ws` needs nothing more, nor does Hono's socket on Node.js. For any other socket, report
   * its input to the result.
   *
   * Call it before the route's first `await`, because `ws` drops the messages that arrive earlier. To check the user,
   * pass a promise of the value. The connection reaches its instance once that is fulfilled, for which it has 30 s. A
   * rejection closes the socket as an error of `connect` does.
   */
  accept(
    key: string,
    // The second type fits Hono's socket. It has no `send`, so that an inline socket's parameters keep their types.
    socket: LiveSocket | { raw?: unknown; binaryType: string; readyState: number; url: unknown; protocol: unknown },
    ...value: undefined extends Value ? [(Value | PromiseLike<Value>)?] : [Value | PromiseLike<Value>]
  ): LiveInput;
  /**
   * Runs `work` on the key's instance, and returns its result once the model's changes are stored. The key's shard must
   * be served here, as for {@link Objects.open}.
   * @throws OutcomeUnknown if the instance ends after `work` has begun.
   * @throws ObjectError with `INVALID_STATE` if `work` gives `store` an update that cannot be stored. Its unsaved changes
   * are lost.
   */
  use<R>(key: string, work: (model: Model, live: Live<Value>) => Awaitable<R>): Promise<R>;
}

/** One instance. After its end, `changed`, `store` and `broadcast` do nothing. */
export interface Live<Value = unknown> {
  /** The object's key. */
  readonly key: string;
  /** The open connections at this moment, oldest first. Each is listed from the start of its `connect`. */
  readonly connections: readonly LiveConnection<Value>[];
  /** Aborts when the instance has ended. */
  readonly signal: AbortSignal;
  /**
   * Reports that the model has changed. What is sent from now on, or was sent since the microtask queue was last empty,
   * waits until a save has stored the change. It can be passed as a callback.
   * @throws TypeError if there is no `save`.
   */
  readonly changed: () => void;
  /**
   * Stores an update that the model has applied. Output waits for it as after {@link changed}, and any `save` runs. An
   * update that is no `Uint8Array`, or has more than 64 MiB, fails that save. It does nothing while the stored updates
   * are being applied. It can be passed as a callback.
   * @throws TypeError without the option `updates`.
   */
  readonly store: (update: Uint8Array) => void;
  /** Like {@link LiveConnection.send}, for all connections. */
  broadcast(
    data: LiveData,
    options?: {
      /** The one connection that does not get it. */
      except?: LiveConnection<Value>;
    },
  ): void;
  /**
   * Runs `cleanUp` once, however the instance ends. The latest runs first. An error is logged. If it is async, the
   * key's next instance and a hand-over wait for it, for 1 s at most.
   */
  onEnd(cleanUp: () => unknown): void;
}

/** One socket of an instance. `send` and `close` can be passed as callbacks. */
export interface LiveConnection<Value = unknown> {
  /** What was given to `accept`, or what its promise gave. */
  value: Value;
  /** The connection's instance. */
  readonly live: Live<Value>;
  /** Whether neither side has closed the connection. */
  readonly isOpen: boolean;
  /** Queues a message, which leaves once the model's changes are stored. After a close it does nothing. */
  readonly send: (data: LiveData) => void;
  /**
   * Closes the connection, behind what was sent to it. No further message of it is handled.
   * @param code Default: 1000.
   * @param reason It is cut to 123 bytes.
   */
  readonly close: (code?: number, reason?: string) => void;
  /**
   * Waits until the socket has taken all that was sent to it so far, or the connection is closed. It never fails. Await
   * it between the parts of a large output. The calling handler has its 30 s anew afterwards.
   */
  drain(): Promise<void>;
}

/** What {@link LiveObjects.accept} takes: a WebSocket of the package `ws`, or anything that can send and close. */
export interface LiveSocket {
  /** Writes one message. If it returns a promise, the next message and `close` wait for that. */
  send(data: LiveData): unknown;
  /** Ends the connection. It is called at most once, and not after {@link LiveInput.closed}. */
  close(code: number, reason: string): unknown;
  /** The bytes that `send` has taken and not yet written. It shows a reader that is too slow. */
  readonly bufferedAmount?: number;
  /** Stops the input until `resume`. Without it, a socket is closed when 16 MiB of its messages wait. */
  pause?(): unknown;
  /** Undoes `pause`. */
  resume?(): unknown;
}

/** Takes the input of a socket. Both functions can be passed as callbacks. */
export interface LiveInput {
  /** Reports a message from the client. */
  readonly receive: (data: LiveData) => void;
  /**
   * Reports that the client has gone. For an event stream, `finished(response, input.closed)` of `node:stream` also
   * covers a client that left before `accept`.
   */
  readonly closed: () => void;
}
