/**
 * Keeps up the second connection to the holder, which carries the lines about objects.
 *
 * It is separate from the first, so that a renewal of the lease never waits behind a large state.
 */

import { HELLO_WITHIN_MS } from "../core/connection.js";
import { describe } from "../core/errors.js";
import type { SecondConnection } from "../core/interface.js";
import type { Logger } from "../core/service.js";
import type { Hello } from "../core/wire.js";
import { Channel } from "./channel.js";
import type { ObjectsLayer } from "./layer.js";

const RECONNECT_AFTER_MS = 20;
const ABILITIES = { runs: true, operations: true, peeks: true, ends_at_commit: true, stopwatches: true };

export class ObjectsLink implements SecondConnection {
  readonly #objects: ObjectsLayer;
  readonly #logger: Logger;
  readonly #path: string;
  readonly #application: string;
  #channel: Channel | undefined;
  #lastProblem: string | undefined;

  constructor(objects: ObjectsLayer, logger: Logger, path: string, application: string) {
    this.#objects = objects;
    this.#logger = logger;
    this.#path = path;
    this.#application = application;
  }

  /**
   * Connects unless it is connected. It is called at each answer of a holder that has joined, so a failed try is
   * repeated.
   */
  open(): void {
    if (this.#channel || this.#objects.store.closed) return;
    const hello = { application: this.#application, channel: "objects", ...ABILITIES };
    this.#channel = new Channel(this.#path, hello, HELLO_WITHIN_MS, this.#objects);
    void this.#channel.closed.then((error) => this.#onClosed(error));
  }

  checkGreeting(greeting: Hello): void {
    this.#objects.checkGreeting(greeting);
  }

  onDrop(drop: number): void {
    this.#objects.catchUpWith(drop);
  }

  onLeft(): void {
    this.#objects.store.endPolls();
  }

  close(): void {
    this.#channel?.close();
    this.#objects.close();
  }

  #onClosed(error: Error | undefined): void {
    const { store } = this.#objects;
    if (store.connected) {
      this.#lastProblem = undefined;
      setTimeout(() => this.open(), RECONNECT_AFTER_MS).unref();
    }

    this.#channel = undefined;
    this.#objects.disconnect();

    if (!error || store.closed || describe(error) === this.#lastProblem) return;
    this.#lastProblem = describe(error);
    this.#logger.warn(`leasehold: no connection to the holder for objects, trying again: ${this.#lastProblem}`);
  }
}
