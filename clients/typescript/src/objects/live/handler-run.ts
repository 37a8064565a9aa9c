/**
 * One run of a connection's handler.
 *
 * The run travels in the context of the handler's code, and of all that this code starts. So the instance can tell
 * which `connect` has sent a message, which `message` has changed the model, and which handler waits in `drain`.
 */

import { currentActor } from "../../core/scope.js";
import type { LiveConnection } from "./api.js";
import { Deadline } from "./ticker.js";

export type HandlerName = "connect" | "message" | "disconnect";

/** Who has sent a message: a connection's handler, an event, or other code. */
export type Origin = HandlerRun | "event" | undefined;

export class HandlerRun {
  readonly name: HandlerName;
  readonly connection: LiveConnection;
  #deadline: Deadline | undefined;

  constructor(name: HandlerName, connection: LiveConnection) {
    this.name = name;
    this.connection = connection;
  }

  /** It is made on first use, because a handler that does not wait needs none. */
  get deadline(): Deadline {
    this.#deadline ??= new Deadline();
    return this.#deadline;
  }
}

export function currentRun(): HandlerRun | undefined {
  const actor = currentActor();
  return actor instanceof HandlerRun ? actor : undefined;
}
