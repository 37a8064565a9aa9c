/**
 * Runs the alarms that the holder reports as due.
 *
 * The holder finds due alarms in the database. For each, this checks that the alarm is still set, calls `onAlarm`
 * outside a turn, and clears the alarm unless a turn has set it again. Then it reports the outcome to the holder.
 */

import { inspect } from "node:util";
import { readable } from "../../core/errors.js";
import type { HeldShard } from "../../core/interface.js";
import { inHeldShard, unscoped } from "../../core/scope.js";
import type { Code } from "../../core/watch/code.js";
import { NotMine } from "../../responses/not-mine.js";
import type { KindOptions } from "../definitions/api.js";
import { hasCode } from "../errors.js";
import type { AlarmOutcome, DueAlarm } from "../wire.js";
import { Access } from "./access.js";
import type { OwnerContext } from "./context.js";
import { evidenceOf, summaryOf } from "./evidence.js";
import type { Job } from "./scheduler.js";

/**
 * An alarm may arrive before its shard is loaded here. It waits this long for the shard. After that it is reported as
 * unfinished, and the holder sends it again.
 */
const SHARD_WITHIN_MS = 1000;

type Callback = NonNullable<KindOptions<unknown>["onAlarm"]>;

/** How far the callback has come. */
interface Progress {
  called: boolean;
  returned: boolean;
}

export class Alarms {
  readonly #context: OwnerContext;
  readonly #kinds = new Map<string, { callback: Callback; max: number }>();
  /** The alarms that are running. After a new connection the holder sends them again, and they must not run twice. */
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
    } catch (thrown) {
      const error = readable(thrown);
      const isShardServed = held.check() && held.admits;
      // An alarm that was only interrupted by its shard's move has not failed.
      if (isShardServed || !(error instanceof NotMine || hasCode(error, "TURN_CANCELLED"))) {
        logger.error(`leasehold: the alarm of ${due.kind} ${JSON.stringify(due.key)} failed: ${inspect(error)}`);
      }
      return isShardServed
        ? { finished: progress.called, failed: true, error: summaryOf(error), ...evidenceOf(error) }
        : { finished: progress.returned };
    } finally {
      job.end();
      access.end();
    }
  }

  /** The assignment for which the alarm was sent. It waits a little if that is not loaded yet. */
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

/** Runs one alarm. `progress` tells the caller how far it came, also if it throws. */
async function run(
  access: Access,
  job: Job,
  { kind, key, alarm }: DueAlarm,
  callback: Callback,
  progress: Progress,
): Promise<void> {
  const { object } = access;
  const { heartbeat, watch } = object.shard.context;
  await access.waitInBackground(job);

  // If the cached alarm differs, there are two possible causes. A turn may have changed the alarm since the holder read
  // it. Or someone has edited the row in the database, and the cache is stale. So load the row again before giving up.
  const cached = await access.takeTurn();
  if (cached.alarm !== alarm) {
    const loaded = await access.wait(object.load());
    if (loaded.alarm !== alarm) return;
  }
  while (heartbeat.mustWait()) await heartbeat.answered;
  access.check();

  // The callback runs outside the turn, so that it can open turns of its own.
  object.alarmAssigned = false;
  access.leaveTurn();
  access.until = "half the grace";
  progress.called = true;
  const code: Code = { kind, key, name: "onAlarm", role: "alarm" };
  const running = job.run(true, () => inHeldShard(() => watch.run(code, () => callback(key, access.signal))));
  await access.wait(Promise.resolve(running));
  progress.returned = true;

  // Clear the alarm, unless a turn has set it meanwhile.
  access.until = "the lease's end";
  const row = await access.takeTurn();
  if (row.alarm === alarm && !object.alarmAssigned) await access.commit({ alarm: null }, { ...row, alarm: null });
}
