/**
 * Tells operators what happens to the live objects of one kind. No other part of them logs.
 *
 * Clients can cause most lines, and return at once. So each cause has a bounded rate of lines (N6).
 */

import { inspect } from "node:util";
import { describe } from "../../core/errors.js";
import type { Logger } from "../../core/service.js";
import { isTooLarge, ObjectError } from "../errors.js";
import { TurnTooLarge } from "../owner/writes.js";
import { type Close, FAILED, isFailure, SILENT, TOO_FAST, TOO_LARGE, TOO_SLOW, UNSAVABLE } from "./closing.js";
import type { HandlerName } from "./handler-run.js";
import type { LiveRecord } from "./record.js";

const SNAPSHOT_SKIPPED = "a snapshot is skipped, so the document's log goes on growing";
export const MAX_LINES = 10;
export const WINDOW_MS = 10_000;

const SAVE_ADVICE = "refuse such a change in message, or lower maxMessageBytes";
const OBSOLETE_ADVICE = "to keep it, add reload, or let that turn only publish to the handler event";
export const ROUTING_ADVICE =
  "a gateway has sent the request without routing it by a key, so it may not be at the owner of a live object; " +
  "give up or dev the flag --key, such as --key path:/rooms/{key}, or set the gateway's route.key";

/** The cure for each close that a limit causes. */
const CURES = new Map([
  [TOO_LARGE, "send smaller messages, or raise maxMessageBytes and the server's maxPayload"],
  [TOO_SLOW, "send less, or await connection.drain() between the parts of a large output"],
  [TOO_FAST, "give the socket pause and resume"],
  [SILENT, "if it is still there, check that it reads its socket, and that each proxy passes pings on"],
]);

/** Mistakes in a service's set-up. Each is logged once. */
const MISTAKES = {
  unrouted: ["error", ROUTING_ADVICE],
  lateAccept: [
    "warn",
    "a socket had read a message before accept, and ws drops each that has no listener; call accept at once with " +
      "a promise of the value, or call socket.pause() before the route's first await",
  ],
  noPayloadLimit: [
    "warn",
    "a socket collects a message of any size before maxMessageBytes applies; set its server's option maxPayload",
  ],
} as const;

/** Code of the application's. `accept` stands for the promise of a connection's value. */
export type Step = HandlerName | "load" | "reload" | "save" | "event" | "accept" | "closeCode" | "a clean-up";

export interface Failure {
  /** It must be `readable`. */
  readonly error: unknown;
  /** The close that the error causes. */
  readonly close: Close;
}

/** The lines of one cause. */
interface Rate {
  /** When the latest lines were logged, oldest first. */
  readonly times: number[];
  leftOut: number;
}

export class Reporter {
  readonly #kind: string;
  readonly #logger: Logger;
  readonly #record: LiveRecord;
  readonly #rates = new Map<string, Rate>();
  readonly #mistakes = new Set<keyof typeof MISTAKES>();

  constructor(kind: string, logger: Logger, record: LiveRecord) {
    this.#kind = kind;
    this.#logger = logger;
    this.#record = record;
  }

  /** Call this at the end of each step. A refusal or a move is not logged. */
  stepEnded(key: string | undefined, step: Step, failure?: Failure): void {
    if (key !== undefined) this.#record.stepEnded(key, step, failure);
    if (!failure || !isFailure(failure.close)) return;
    const level = failure.close === FAILED || failure.close === UNSAVABLE ? "error" : "warn";
    this.#logBounded(step, level, key, () => `${step} failed: ${textOf(failure)}`);
  }

  /** Logs a connection's close, if a limit has caused it. */
  connectionClosed(key: string | undefined, close: Close): void {
    const { code, reason } = close;
    const cure = CURES.get(close);
    if (cure) this.#logBounded(reason, "warn", key, () => `a connection is closed with ${code}: ${reason}; ${cure}`);
  }

  socketFailed(key: string | undefined, error: unknown): void {
    this.#logBounded("socket", "warn", key, () => `a socket failed: ${inspect(error)}`);
  }

  instanceObsolete(key: string, cause: string): void {
    this.#logBounded("obsolete", "warn", key, () => `the instance ends, because ${cause}; ${OBSOLETE_ADVICE}`);
  }

  snapshotSkipped(key: string, error: unknown): void {
    this.#logBounded("snapshot", "warn", key, () => `${SNAPSHOT_SKIPPED}: ${inspect(error)}`);
  }

  snapshotIncomplete(key: string): void {
    const why = "it could lack an update, unless updates has an isComplete that returns true";
    this.#logBounded("snapshot", "warn", key, () => `${SNAPSHOT_SKIPPED}: ${why}`);
  }

  stopTimedOut(key: string, seconds: number): void {
    this.#logBounded(
      "stop",
      "error",
      key,
      () => `the instance has not stopped within ${seconds} s, so it ends at once`,
    );
  }

  mistakeSeen(mistake: keyof typeof MISTAKES): void {
    if (this.#mistakes.has(mistake)) return;
    this.#mistakes.add(mistake);
    const [level, text] = MISTAKES[mistake];
    this.#log(level, undefined, text);
  }

  /** `makeText` is called only for a line that passes. */
  #logBounded(cause: string, level: keyof Logger, key: string | undefined, makeText: () => string): void {
    const now = performance.now();
    const rate = this.#rates.get(cause) ?? { times: [], leftOut: 0 };
    this.#rates.set(cause, rate);

    const oldest = rate.times.at(-MAX_LINES);
    if (oldest !== undefined && now - oldest < WINDOW_MS) {
      rate.leftOut++;
      return;
    }

    if (oldest !== undefined) rate.times.shift();
    rate.times.push(now);
    const note = rate.leftOut > 0 ? ` (${rate.leftOut} such lines were left out)` : "";
    rate.leftOut = 0;
    this.#log(level, key, makeText() + note);
  }

  #log(level: keyof Logger, key: string | undefined, text: string): void {
    const object = key === undefined ? this.#kind : `${this.#kind} ${JSON.stringify(key)}`;
    this.#logger[level](`leasehold: ${object}: ${text}`);
  }
}

function textOf({ error, close }: Failure): string {
  if (close === UNSAVABLE && error instanceof ObjectError && isTooLarge(error)) {
    // The error's own advice is for other turns. A save cannot be split.
    return `${error instanceof TurnTooLarge ? error.withoutAdvice : error.message}; ${SAVE_ADVICE}`;
  }
  return close === FAILED || close === UNSAVABLE ? inspect(error) : describe(error);
}
