/**
 * The testkit's alarms. Each is sent to the executor when it is due and its shard is served, until a commit clears it.
 */

import type { HeldShard } from "../core/interface.js";
import type { Commit } from "../objects/wire.js";
import { idOf, type Name, type Retry } from "./database.js";
import { missingShard, type Setup } from "./setup.js";
import { Timetable } from "./timetable.js";

interface Alarm extends Name {
  readonly at: number;
  /** Set once it has failed. */
  retry?: Retry;
}

export class Alarms {
  readonly timetable = new Timetable<Alarm>((alarm) => this.#obstacleOf(alarm));
  readonly #setup: Setup;
  readonly #stored = new Map<string, Alarm>();
  readonly #running = new Map<string, Alarm>();
  /** How many more alarms may run at a time, by kind. */
  readonly #slots = new Map<string, number>();

  constructor(setup: Setup) {
    this.#setup = setup;
  }

  get isBusy(): boolean {
    return this.#running.size > 0;
  }

  addSlots(kind: string, count: number): void {
    this.#slots.set(kind, (this.#slots.get(kind) ?? 0) + count);
  }

  apply(commit: Commit): void {
    const { kind, key, alarm: at } = commit;
    if (at === undefined && !commit.delete) return;

    const id = idOf(commit);
    const earlier = this.#stored.get(id);
    if (earlier) this.timetable.remove(earlier);
    this.#stored.delete(id);

    if (typeof at !== "number") return;
    const alarm = { kind, key, at };
    this.#stored.set(id, alarm);
    if (!this.#running.has(id)) this.timetable.add(alarm, at);
  }

  startDue(): void {
    const { database, objects, heldFor } = this.#setup;
    this.timetable.startDue(database.now, (alarm) => {
      const { kind, key, at } = alarm;
      this.#running.set(idOf(alarm), alarm);
      this.addSlots(kind, -1);
      objects.receive({ type: "alarm", kind, key, epoch: (heldFor(key) as HeldShard).offered, alarm: at });
    });
  }

  onDone(line: Name & { failed?: true }): void {
    const id = idOf(line);
    const alarm = this.#stored.get(id);
    if (alarm && line.failed) alarm.retry = this.#setup.database.retryAfter(this.#running.get(id)?.retry);
    if (alarm) this.timetable.add(alarm, Math.max(alarm.at, alarm.retry?.at ?? 0));
    if (this.#running.delete(id)) this.addSlots(line.kind, 1);
    this.#setup.wake();
  }

  #obstacleOf({ kind, key }: Alarm): string | undefined {
    return missingShard(this.#setup, key) ?? (this.#slots.get(kind) ? undefined : kind);
  }
}
