/** Runs the alarms that the holder reports as due (K7). */

import { inspect } from "node:util";
import type { HeldShard } from "../../core/interface.js";
import { holding, unscoped } from "../../core/scope.js";
import { NotMine } from "../../responses/not-mine.js";
import type { KindOptions } from "../definitions/api.js";
import { hasCode } from "../errors.js";
import type { AlarmOutcome, DueAlarm } from "../wire.js";
import { Access } from "./access.js";
import type { OwnerContext } from "./context.js";
import { evidenceOf } from "./evidence.js";
import type { Job } from "./scheduler.js";

/** An alarm may arrive before its shard is loaded here. After this long it is given back, and comes again. */
const SHARD_WITHIN_MS = 1000;
const MAX_ERROR_LENGTH = 1000;

type Callback = NonNullable<KindOptions<unknown>["onAlarm"]>;

/** How far the callback has come. */
interface Progress {
  called: boolean;
  returned: boolean;
}

export class Alarms {
  readonly #context: OwnerContext;
  readonly #kinds = new Map<string, { callback: Callback; max: number }>();
  /** A new connection repeats the alarms that still run. */
  readonly #running = new Set<string>();

  constructor(context: OwnerContext) {
    this.#context = context;
  }

  subscribe(kind: string, callback: Callback, max = 256): void {
    this.#kinds.set(kind, { callback, max });
    this.#context.store.tell({ type: "alarms", kind, max });
  }

  onConnected(): void {
    for (const [kind, { max }] of this.#kinds) this.#context.store.tell({ type: "alarms", kind, max });
  }

  onDue(due: DueAlarm): void {
    const { kind, key, epoch } = due;
    const id = `${kind} ${epoch} ${key}`;
    if (this.#running.has(id)) return;
    this.#running.add(id);
    void unscoped(() => this.#attempt(due)).then((outcome) => {
      this.#running.delete(id);
      this.#context.store.tell({ type: "alarm_done", kind, key, epoch, ...outcome });
    });
  }

  async #attempt(due: DueAlarm): Promise<AlarmOutcome> {
    const { stall, logger, scheduler } = this.#context;
    const callback = this.#kinds.get(due.kind)?.callback;
    const held = await this.#heldFor(due);
    while (held && stall.mustWait()) await stall.decided;
    if (!callback || !held?.admits) return { finished: false };
    const access = new Access(this.#context.objectsOf(held).object(due.kind, due.key));
    const progress: Progress = { called: false, returned: false };
    const job = scheduler.job(`alarms of ${due.kind}`, due.alarm);
    try {
      await run(access, job, due, callback, progress);
      return { finished: progress.returned };
    } catch (error) {
      const stays = held.check() && held.admits;
      if (stays || !(error instanceof NotMine || hasCode(error, "TURN_CANCELLED"))) {
        logger.error(`leasehold: the alarm of ${due.kind} ${JSON.stringify(due.key)} failed: ${inspect(error)}`);
      }
      return stays
        ? { finished: progress.called, failed: true, error: summaryOf(error), ...evidenceOf(error) }
        : { finished: progress.returned };
    } finally {
      job.end();
      access.end();
    }
  }

  async #heldFor({ key, epoch }: DueAlarm): Promise<HeldShard | undefined> {
    const { membership } = this.#context;
    const shard = membership.shardOf(key);
    const find = (): HeldShard | undefined => {
      const held = membership.loaded(shard);
      return held?.epoch === BigInt(epoch) ? held : undefined;
    };
    if (!find()) await membership.nextChange(shard, SHARD_WITHIN_MS);
    return find();
  }
}

async function run(
  access: Access,
  job: Job,
  { key, alarm }: DueAlarm,
  callback: Callback,
  progress: Progress,
): Promise<void> {
  const { object } = access;
  await access.waitInBackground(job);
  // The alarm may have been cleared since the holder read it, or the row repaired since it was cached.
  if ((await access.takeTurn()).alarm !== alarm && (await access.wait(object.load())).alarm !== alarm) return;
  access.check();
  object.alarmAssigned = false;
  access.leaveTurn();
  access.until = "half the grace";
  progress.called = true;
  await access.wait(Promise.resolve(job.run(true, () => holding(() => callback(key, access.signal)))));
  progress.returned = true;
  access.until = "the lease's end";
  const row = await access.takeTurn();
  if (row.alarm === alarm && !object.alarmAssigned) await access.commit({ alarm: null }, { ...row, alarm: null });
}

function summaryOf(error: unknown): string {
  const text = error instanceof Error ? `${error.name}: ${error.message}` : inspect(error);
  return text.slice(0, MAX_ERROR_LENGTH).toWellFormed();
}
