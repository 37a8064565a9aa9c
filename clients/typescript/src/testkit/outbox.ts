/**
 * The testkit's messages and timers. Each runs once it is due and the shards of both its sender and its receiver are
 * served.
 *
 * The messages of one "pair", a sender and a receiver, run in order.
 */

import type { HeldShard } from "../core/interface.js";
import type { Commit, Outcome, Send, Verdict } from "../objects/wire.js";
import { idOf, type Name, type Retry } from "./database.js";
import { Names } from "./names.js";
import { isPassing, type Job, messageWithCauses, type Running } from "./runner.js";
import { missingShard, type Setup } from "./setup.js";
import { Timetable } from "./timetable.js";

const MAX_BACKLOG = 1000;
const MAX_SPARE_BACKLOG = 10_000;
const MAX_FOR_ONE_RECEIVER = 128;
/** The pause before a message is sent again to an overloaded receiver. Overload does not count as a failure. */
const BUSY_PAUSE_MS = 1000;
const KEEP_REJECTED_MS = 30 * 86_400_000;

/** A message or a timer that its receiver has rejected. */
export interface KeptMessage {
  /** The receiver's kind. */
  readonly kind: string;
  /** The receiver's key. */
  readonly key: string;
  /** The method's name. */
  readonly method: string;
  /** The rejection's code. It is `LEASEHOLD_DELETED` if the receiver was deleted after the message was sent. */
  readonly code: string;
  /** The rejection's text. */
  readonly reason: string;
}

interface Message {
  readonly sender: Name;
  readonly send: Send;
  /** How often the receiver had been deleted when this was stored. */
  readonly earlierDeletions: number;
  isGone?: true;
  running?: Running;
  retry?: Retry;
}

export class Outbox {
  /** The first message of each pair, and all timers, except those that are running. */
  readonly timetable = new Timetable<Message>((message) => this.#obstacleOf(message));
  readonly #setup: Setup;
  readonly #pairs = new Map<string, Message[]>();
  readonly #timers = new Names<Message>();
  /** The deliveries that are under way, by receiver. */
  readonly #running = new Map<string, Set<Message>>();
  /** How often each object was deleted. */
  readonly #deletions = new Map<string, number>();
  readonly #kept: { message: KeptMessage; until: number }[] = [];

  constructor(setup: Setup) {
    this.#setup = setup;
  }

  get isBusy(): boolean {
    return this.#running.size > 0;
  }

  /** Returns the first message of `commit` that would exceed the limit on the backlog of its pair, if there is one. */
  overflowOf(commit: Commit): Send | undefined {
    const counts = new Map<string, number>();
    return commit.sends?.find((send) => {
      if (send.at !== undefined || send.task) return false;
      const pair = idOf(commit, idOf(send));
      const count = (counts.get(pair) ?? this.#pairs.get(pair)?.length ?? 0) + 1;
      counts.set(pair, count);
      return count > (send.spare ? MAX_SPARE_BACKLOG : MAX_BACKLOG);
    });
  }

  apply(commit: Commit): void {
    const { kind, key, sends = [], cancels = [] } = commit;
    // The `then` or `onFailure` of an ended task waits here as a timer. A new task of the same name does not replace
    // it.
    const spared = new Set(sends.filter(({ task }) => task).map(({ name }) => name));
    for (const name of cancels) spared.delete(name);

    for (const timer of this.#timers.endedBy(commit)) {
      if (timer.send.task && spared.has(timer.send.name)) continue;
      this.#remove(timer);
      timer.running?.withdraw();
    }

    for (const send of sends) if (!send.task) this.add({ kind, key }, send);
    if (commit.delete) this.#noteDeletion(commit);
  }

  /** Withdraws the deliveries that would create the object again. Their next run knows of the deletion. */
  #noteDeletion(name: Name): void {
    const unaware = [...(this.#running.get(idOf(name)) ?? [])].filter((it) => !this.#precedesDeletion(it));
    this.#deletions.set(idOf(name), this.#deletionsOf(name) + 1);
    for (const message of unaware) message.running?.withdraw();
  }

  #deletionsOf(name: Name): number {
    return this.#deletions.get(idOf(name)) ?? 0;
  }

  #precedesDeletion({ send, earlierDeletions }: Message): boolean {
    return this.#deletionsOf(send) > earlierDeletions;
  }

  kept(): KeptMessage[] {
    return this.#kept.filter(({ until }) => this.#setup.database.now < until).map(({ message }) => message);
  }

  /** Adds a message or a timer. If `send.task` is set, it is the `then` or the `onFailure` of a task that has ended. */
  add(sender: Name, send: Send): void {
    const message = { sender, send, earlierDeletions: this.#deletionsOf(send) };
    const pair = idOf(sender, idOf(send));

    if (send.at !== undefined) {
      this.timetable.add(message, send.at);
      this.#timers.add(message);
      return;
    }

    const queue = this.#pairs.get(pair);
    if (queue) {
      queue.push(message);
    } else {
      this.timetable.add(message, 0);
      this.#pairs.set(pair, [message]);
    }
  }

  startDue(): void {
    this.timetable.startDue(this.#setup.database.now, (message) => void this.#deliver(message));
  }

  #remove(message: Message): void {
    message.isGone = true;
    this.timetable.remove(message);
    if (message.send.at !== undefined) {
      this.#timers.remove(message);
      return;
    }

    const pair = idOf(message.sender, idOf(message.send));
    const queue = this.#pairs.get(pair) ?? [];
    queue.shift();
    if (queue[0]) this.timetable.add(queue[0], 0);
    else this.#pairs.delete(pair);
  }

  #obstacleOf({ sender, send }: Message): string | undefined {
    const shard = missingShard(this.#setup, sender.key) ?? missingShard(this.#setup, send.key);
    return shard ?? (this.#running.get(idOf(send))?.size === MAX_FOR_ONE_RECEIVER ? idOf(send) : undefined);
  }

  async #deliver(message: Message): Promise<void> {
    const { runner, heldFor, wake } = this.#setup;
    const { kind, key, method, args, at, trace } = message.send;
    const precedes_deletion = this.#precedesDeletion(message);
    const job: Job = {
      line: { kind, key, method, args, message: true, precedes_deletion, due: at, trace },
      isWanted: () => !message.isGone,
      onCommitted: (outcome) => this.#consume(message, JSON.parse(outcome)),
    };

    const receiver = idOf(message.send);
    const deliveries = this.#running.get(receiver) ?? new Set();
    this.#running.set(receiver, deliveries.add(message));
    message.running = runner.start(job, heldFor(key) as HeldShard);
    const verdict = await message.running.verdict;

    message.running = undefined;
    deliveries.delete(message);
    if (deliveries.size === 0) this.#running.delete(receiver);
    if (!message.isGone) this.timetable.add(message, this.#retryTime(message, verdict));
    wake();
  }

  #consume(message: Message, outcome: Outcome): void {
    this.#remove(message);
    if (!("rejected" in outcome)) return;

    const { database, logger } = this.#setup;
    const { code, message: reason } = outcome.rejected;
    logger.warn(`leasehold: ${describe(message)} was rejected: ${reason}`);

    const { kind, key, method, at } = message.send;
    const isOwnTimer = at !== undefined && idOf(message.sender) === idOf(message.send);
    if (isOwnTimer) return;
    this.#kept.push({ message: { kind, key, method, code, reason }, until: database.now + KEEP_REJECTED_MS });
  }

  /** When to try a message again that has not taken effect. If its method has failed, this also fails the test. */
  #retryTime(message: Message, verdict: Verdict): number {
    const { database, exactTime, fail } = this.#setup;
    const code = "code" in verdict ? verdict.code : undefined;
    if (code === "OVERLOADED") return database.now + BUSY_PAUSE_MS;
    const isRepeated = isPassing(verdict) || code === "WITHDRAWN";
    if (isRepeated || (code === "OUTCOME_UNKNOWN" && !exactTime)) return message.send.at ?? 0;

    if (code !== "OUTCOME_UNKNOWN") {
      const error = "code" in verdict ? { name: code, message: verdict.message } : JSON.parse(verdict.outcome).error;
      fail(`${describe(message)} failed: ${error.name}: ${messageWithCauses(error)}`);
    }
    message.retry = database.retryAfter(message.retry);
    return message.retry.at;
  }
}

function describe({ sender, send: { kind, key, method, at } }: Message): string {
  const from = `${sender.kind} ${JSON.stringify(sender.key)}`;
  return `the ${at === undefined ? "message" : "timer"} ${kind}.${method} from ${from} to ${JSON.stringify(key)}`;
}
