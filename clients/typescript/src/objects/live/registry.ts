/**
 * The instances of one kind in one executor. It brings each arrival, a socket or a `use`, to its key's instance.
 *
 * An instance stays here until it has cleaned up. Whoever arrives after it began to stop gets a successor, which waits
 * for it. So a key never has two models at once.
 */

import type { HeldShard } from "../../core/interface.js";
import { blockAssignment, currentScope, noteCaller } from "../../core/scope.js";
import type { Awaitable, Logger } from "../../core/service.js";
import { checkKey } from "../checks.js";
import { ObjectError } from "../errors.js";
import type { LocalKind } from "../owner/local.js";
import type { LiveCounts } from "../owner/metrics.js";
import type { Live, LiveInput, LiveSocket } from "./api.js";
import { BackOff } from "./back-off.js";
import { closeWith, MOVED, NOT_FOUND, NOT_ROUTED } from "./closes.js";
import { Connection } from "./connection.js";
import type { Settings } from "./definition.js";
import { Instance } from "./instance.js";
import { checkData } from "./sockets.js";
import { Ticker } from "./ticker.js";

const ROUTING_ADVICE =
  "a gateway has sent the request without routing it by a key, so it may not be at the owner of a live object; " +
  "give up or dev the flag --key, such as --key path:/rooms/{key}, or set the gateway's route.key";

export class Registry {
  readonly kind: LocalKind<unknown>;
  readonly settings: Settings;
  readonly counts: LiveCounts;
  readonly ticker = new Ticker();
  readonly backOff = new BackOff();
  readonly #name: string;
  /** The latest instance of each key. */
  readonly #instances = new Map<string, Instance>();
  #hasLoggedRouting = false;

  constructor(name: string, kind: LocalKind<unknown>, settings: Settings) {
    this.kind = kind;
    this.settings = settings;
    this.counts = kind.context.metrics.addLiveKind(name);
    this.#name = name;
  }

  accept(key: string, socket: LiveSocket, value: unknown): LiveInput {
    const connection = new Connection(this, socket, value);
    const fault = faultOf(key);

    if (fault) connection.shut(closeWith(NOT_FOUND.code, fault));
    else if (this.#isUnrouted(key)) connection.shut(NOT_ROUTED);
    else this.#admit(key, connection);

    return {
      receive(data) {
        checkData(data);
        connection.onMessage(data, Buffer.byteLength(data));
      },
      closed: () => connection.wire.onClosed(),
    };
  }

  async use<R>(key: string, work: (model: unknown, live: Live) => Awaitable<R>): Promise<R> {
    const { membership, stall } = this.kind.context;
    if (typeof work !== "function") throw new TypeError("work: expected a function");
    if (blockAssignment()) throw new ObjectError("NESTED_TURN", "use was called inside a turn; publish an event");
    checkKey("key", key);
    if (this.#isUnrouted(key)) throw new ObjectError("INVALID_FIELD", `key: ${ROUTING_ADVICE}`);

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

  log(level: keyof Logger, key: string | undefined, message: string): void {
    const object = key === undefined ? this.#name : `${this.#name} ${JSON.stringify(key)}`;
    this.kind.context.logger[level](`leasehold: ${object}: ${message}`);
  }

  #admit(key: string, connection: Connection): void {
    const { membership, stall } = this.kind.context;
    const scope = currentScope();
    if (scope) scope.isLive = true;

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

    if (!this.#hasLoggedRouting) this.log("error", undefined, ROUTING_ADVICE);
    this.#hasLoggedRouting = true;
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
