/** The testkit's messages and timers. Each runs when it is due, and its sender's and receiver's shards are here. */

import { LeaseholdError } from "../core/errors.js";
import type { HeldShard } from "../core/interface.js";
import type { Logger } from "../core/service.js";
import type { Commit, Outcome, Send, Verdict } from "../objects/wire.js";
import { idOf, type Name, type Retry, type TestDatabase } from "./database.js";
import { isPassing, type Job, type Runner, type Running } from "./runner.js";

const MAX_BACKLOG = 1000;
const MAX_SPARE_BACKLOG = 10_000;

interface Message {
  readonly sender: Name;
  readonly send: Send;
  /** The messages of its pair, or the timers of its sender. */
  readonly list: Set<Message>;
  running?: Running;
  retry?: Retry;
}

export interface OutboxSetup {
  readonly database: TestDatabase;
  readonly runner: Runner;
  readonly logger: Logger;
  readonly heldFor: (key: string) => HeldShard | undefined;
  /** A delivery has ended. */
  readonly onDone: () => void;
}

export class Outbox {
  /** How many deliveries are under way. */
  running = 0;
  readonly #setup: OutboxSetup;
  readonly #pairs = new Map<string, Set<Message>>();
  readonly #timers = new Map<string, Set<Message>>();
  /** The first that no step of the test has thrown yet. */
  #failure: LeaseholdError | undefined;

  constructor(setup: OutboxSetup) {
    this.#setup = setup;
  }

  takeFailure(): LeaseholdError | undefined {
    const failure = this.#failure;
    this.#failure = undefined;
    return failure;
  }

  /** The receiver to which `commit` would send too much, if there is one. */
  overflowOf(commit: Commit): Send | undefined {
    const counts = new Map<string, number>();
    return commit.sends?.find((send) => {
      if (send.at !== undefined) return false;
      const pair = idOf(commit, idOf(send));
      const count = (counts.get(pair) ?? this.#pairs.get(pair)?.size ?? 0) + 1;
      counts.set(pair, count);
      return count > (send.spare ? MAX_SPARE_BACKLOG : MAX_BACKLOG);
    });
  }

  apply(commit: Commit): void {
    const { kind, key, sends = [], cancels = [] } = commit;
    const names = new Set([...cancels, ...sends.flatMap(({ name }) => name ?? [])]);
    for (const timer of this.#timers.get(idOf(commit)) ?? []) {
      const { name } = timer.send;
      if (!commit.delete && (name === undefined || !names.has(name))) continue;
      timer.list.delete(timer);
      timer.running?.withdraw();
    }
    for (const send of sends) {
      const [lists, id] =
        send.at === undefined ? [this.#pairs, idOf(commit, idOf(send))] : [this.#timers, idOf(commit)];
      const list = lists.get(id) ?? new Set();
      lists.set(id, list.add({ sender: { kind, key }, send, list }));
    }
  }

  /** Starts what is due, and returns when the next is due after now. */
  startDue(): number {
    const { database, heldFor } = this.#setup;
    let next = Number.POSITIVE_INFINITY;
    for (const message of this.#candidates()) {
      const held = heldFor(message.send.key);
      if (message.running || !held?.admits || !heldFor(message.sender.key)?.admits) continue;
      const at = Math.max(message.send.at ?? 0, message.retry?.at ?? 0);
      if (at > database.now) next = Math.min(next, at);
      else void this.#deliver(message, held);
    }
    return next;
  }

  /** The first message of each pair, and all timers by their time. */
  #candidates(): Message[] {
    for (const lists of [this.#pairs, this.#timers]) {
      for (const [id, list] of lists) if (list.size === 0) lists.delete(id);
    }
    const timers = [...this.#timers.values()].flatMap((list) => [...list]);
    timers.sort((a, b) => Number(a.send.at) - Number(b.send.at));
    return [...[...this.#pairs.values()].flatMap(([first]) => first ?? []), ...timers];
  }

  async #deliver(message: Message, held: HeldShard): Promise<void> {
    const { kind, key, method, args, at, trace } = message.send;
    const job: Job = {
      line: { kind, key, method, args, message: true, due: at, trace },
      isWanted: () => message.list.has(message),
      onCommitted: () => message.list.delete(message),
    };
    this.running++;
    message.running = this.#setup.runner.start(job, held);
    const verdict = await message.running.verdict;
    message.running = undefined;
    this.running--;
    this.#note(message, verdict);
    this.#setup.onDone();
  }

  #note(message: Message, verdict: Verdict): void {
    const { database, logger } = this.#setup;
    const { kind, key, method, at } = message.send;
    const from = `${message.sender.kind} ${JSON.stringify(message.sender.key)}`;
    const what = `the ${at === undefined ? "message" : "timer"} ${kind}.${method} from ${from} to ${JSON.stringify(key)}`;
    const outcome: Outcome =
      "code" in verdict ? { error: { name: verdict.code, message: verdict.message } } : JSON.parse(verdict.outcome);
    if ("rejected" in outcome) logger.warn(`leasehold: ${what} was rejected: ${outcome.rejected.message}`);
    if (!("error" in outcome) || isPassing(verdict) || !message.list.has(message)) return;
    message.retry = database.retryAfter(message.retry);
    this.#failure ??= new LeaseholdError("FAILED", `${what} failed: ${outcome.error.name}: ${outcome.error.message}`);
  }
}
