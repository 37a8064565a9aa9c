/**
 * The instances of one kind in one executor. It brings each arrival, a socket or a `use`, to its key's instance.
 *
 * An instance stays here until it has cleaned up. Whoever arrives after it began to stop gets a successor, which waits
 * for it. So a key never has two models at once.
 */

import { readable } from "../../core/errors.js";
import type { HeldShard } from "../../core/interface.js";
import { blockAssignment, currentScope, noteCaller } from "../../core/scope.js";
import type { Awaitable } from "../../core/service.js";
import { isThenable } from "../../core/waiting.js";
import { checkKey } from "../checks.js";
import { invalidField, ObjectError } from "../errors.js";
import { checkRepeat } from "../idempotency.js";
import type { LocalKind } from "../owner/local.js";
import type { Live, LiveData, LiveInput, LiveSocket } from "./api.js";
import { BackOff } from "./back-off.js";
import { closeFor, closeWith, MOVED, NOT_FOUND, NOT_ROUTED } from "./closing.js";
import { Connection } from "./connection.js";
import type { Settings } from "./definition.js";
import { Instance } from "./instance.js";
import { checkData } from "./outbox.js";
import { LiveRecord } from "./record.js";
import { Reporter, ROUTING_ADVICE } from "./reporter.js";
import { PlainSocket } from "./sockets.js";
import { Deadline, Ticker } from "./ticker.js";
import { hasReadUnheard, type Ws, type WsListener, WsSocket, wsIn } from "./ws-socket.js";

/** Hono's socket is listened to like any of `ws`. A route that also reports its messages must not double them. */
const IGNORED = (): void => {};

export class Registry {
  readonly kind: LocalKind<unknown>;
  readonly settings: Settings;
  readonly record: LiveRecord;
  readonly reporter: Reporter;
  readonly ticker = new Ticker();
  readonly backOff = new BackOff();
  readonly #name: string;
  /** The latest instance of each key. */
  readonly #instances = new Map<string, Instance>();

  constructor(name: string, kind: LocalKind<unknown>, settings: Settings) {
    this.kind = kind;
    this.settings = settings;
    const { figures, metrics, logger } = kind.context;
    this.record = new LiveRecord(figures, name, metrics.addLiveKind(name));
    this.reporter = new Reporter(name, logger, this.record);
    this.#name = name;
  }

  accept(key: string, socket: LiveSocket, value: unknown): LiveInput {
    if (typeof socket?.send !== "function" || typeof socket.close !== "function") {
      throw new TypeError("socket: expected a WebSocket of the package ws, or an object with send and close");
    }

    const ws = wsIn(socket);
    const fault = faultOf(key);
    const validKey = fault ? undefined : key;
    const connection = new Connection(this, validKey, (it) => (ws ? this.#listenTo(ws, it) : new PlainSocket(socket)));

    const scope = currentScope();
    if (fault) connection.shut(closeWith(NOT_FOUND.code, fault));
    else if (this.#isUnrouted(key)) connection.shut(NOT_ROUTED);
    else if (scope) scope.isLive = true;

    // A refused connection's promise is awaited too, so that its rejection is handled.
    if (isThenable(value)) void this.#admitWhenChecked(key, connection, value);
    else this.#admit(key, connection, value);

    const receive = (data: LiveData): void => {
      checkData(data);
      connection.onMessage(data, false);
    };
    const isWrapped = ws !== undefined && ws !== (socket as unknown);
    return { receive: isWrapped ? IGNORED : receive, closed: () => connection.onClosed() };
  }

  async use<R>(key: string, work: (model: unknown, live: Live) => Awaitable<R>): Promise<R> {
    const { membership, stall } = this.kind.context;
    if (typeof work !== "function") throw new TypeError("work: expected a function");
    if (blockAssignment()) throw new ObjectError("NESTED_TURN", "use was called inside a turn; publish an event");
    checkKey("key", key);
    checkRepeat(undefined);
    if (this.#isUnrouted(key)) throw invalidField("key", `${ROUTING_ADVICE}`);

    const shard = membership.shardOf(key);
    noteCaller();
    for (;;) {
      while (stall.mustWait()) await stall.decided;
      const held = membership.admitting(shard);
      if (!held) break;

      const outcome = await this.#instanceOf(key, held).use(work);
      if (outcome?.status === "fulfilled") return outcome.value;
      if (outcome) throw outcome.reason;
      // The instance has ended before `work` could run. Its successor would do the same if the shard is leaving.
      if (!held.admits) break;
    }

    // A request that has entered the shard cannot be told that nothing ran.
    const hasEntered = currentScope()?.entered && membership.loaded(shard);
    if (!hasEntered) return membership.refuse(shard);
    throw new ObjectError("TURN_CANCELLED", `${this.#name} ${JSON.stringify(key)}: its shard is leaving`);
  }

  forget(instance: Instance): void {
    if (this.#instances.get(instance.key) === instance) this.#instances.delete(instance.key);
  }

  #listenTo(ws: Ws, listener: WsListener): WsSocket {
    if (hasReadUnheard(ws)) this.reporter.mistakeSeen("lateAccept");
    const socket = new WsSocket(ws, listener);
    socket.readInSeries(this.kind.context.watch);
    if (!socket.limitMessages(this.settings.maxMessageBytes)) this.reporter.mistakeSeen("noPayloadLimit");
    return socket;
  }

  /** Keeps the connection from its instance until the route has checked its user. */
  async #admitWhenChecked(key: string, connection: Connection, check: PromiseLike<unknown>): Promise<void> {
    const refuse = (thrown: unknown): void => {
      const error = readable(thrown);
      const close = closeFor(error);
      this.reporter.stepEnded(connection.key, "accept", { error, close });
      connection.shut(close);
    };

    const deadline = new Deadline();
    deadline.start(this.ticker, refuse);
    const [outcome] = await Promise.allSettled([check]);
    deadline.stop();

    if (outcome.status === "fulfilled") this.#admit(key, connection, outcome.value);
    else refuse(outcome.reason);
  }

  #admit(key: string, connection: Connection, value: unknown): void {
    const { membership, stall } = this.kind.context;
    connection.value = value;

    stall.whenDecided(() => {
      if (connection.isAbandoned) return;
      const held = membership.loaded(membership.shardOf(key));
      if (held?.admits && held.check()) this.#instanceOf(key, held).add(connection);
      else connection.shut(MOVED);
    });
  }

  #instanceOf(key: string, held: HeldShard): Instance {
    const latest = this.#instances.get(key);
    if (latest?.takesArrivals) return latest;

    const object = this.kind.context.objectsOf(held).object(this.#name, key);
    const instance = new Instance(this, object, latest);
    this.#instances.set(key, instance);
    return instance;
  }

  /**
   * Whether the running request could have reached any process. It is refused even at the owner, so that the mistake
   * shows with one process too. A key that `newKey` has made for the request needs no routing.
   */
  #isUnrouted(key: string): boolean {
    const scope = currentScope();
    if (!scope?.isUnrouted || scope.isOver) return false;
    if (scope.newKeyShards?.has(this.kind.context.membership.shardOf(key))) return false;

    this.reporter.mistakeSeen("unrouted");
    return true;
  }
}

/** What is wrong with `key`, if anything. A key usually comes from the client, so `accept` must not throw for it. */
function faultOf(key: string): string | undefined {
  try {
    checkKey("key", key);
    return undefined;
  } catch (error) {
    return (error as ObjectError).message;
  }
}
