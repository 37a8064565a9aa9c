/**
 * Lets several runs of methods on one key share a commit, so that a busy key is not limited to one call per commit.
 *
 * The first run has the key's turn. Each waiting run of a method that is not `async` then executes on the uncommitted
 * state of the run before it. No run is answered before the commit is durable, and all keep their places in the key's
 * queues until then.
 *
 * A "successor" is a later message from the same sender, which the holder has attached to a message's `run` line. It
 * has no place in a queue.
 */

import { OutcomeUnknown } from "../errors.js";
import type { Completed } from "../wire.js";
import type { Access } from "./access.js";
import { changeFor, type Effect } from "./draft.js";
import type { Execution, MethodRun } from "./method-run.js";
import type { Row } from "./object.js";
import { refusalFor } from "./verdicts.js";
import type { Writes } from "./writes.js";

export const MAX_RUNS = 256;
/** A batch blocks the event loop, so it takes no further run after this long. */
export const MAX_RUNNING_MS = 10;
/**
 * The limit on the total length of a batch's outcomes. With it, a commit fits into one line of the protocol, even if
 * every character must be escaped.
 */
export const MAX_OUTCOMES_LENGTH = 2 * 1024 * 1024;

/** One run in the batch. */
interface Part {
  readonly run: MethodRun;
  readonly execution: Execution;
  /** Whether the run has changed or sent anything. */
  readonly changes: boolean;
}

export class Batch {
  /** The access of the first run, which has the key's turn. */
  readonly #access: Access;
  /** The committed row on which the batch began. */
  readonly #row: Row;
  readonly #parts: Part[] = [];
  /** The row after the runs so far. */
  #next: Row;
  #writes: Writes | undefined;
  #changesState = false;
  #alarmAssigned = false;
  #deletes = false;
  #erases = false;
  #outcomesLength = 0;
  #isFull = false;
  /**
   * How many of the parts are messages or timers, apart from successors. Only the first of them is in the key's queue.
   */
  #messages = 0;
  /** How many of the parts are successors. */
  #successors = 0;

  constructor(access: Access, row: Row) {
    this.#access = access;
    this.#row = row;
    this.#next = row;
  }

  /**
   * Runs `first` and the runs that may share its commit. If a shared commit is refused, each of its runs waits again,
   * and later gets a commit of its own.
   */
  async run(first: MethodRun): Promise<void> {
    const { stall, watch } = this.#access.object.shard.context;
    const until = performance.now() + MAX_RUNNING_MS;

    const execution = first.execute(this.#access, this.#row);
    this.#add(first, execution instanceof Promise ? await execution : execution);
    if (mayShare(first)) watch.series(() => this.#addWaiting(until));

    try {
      while (stall.mustWait()) await stall.decided;
      await this.#commit();
    } catch (error) {
      return this.#fail(error);
    }

    const { object } = this.#access;
    object.alarmAssigned ||= this.#alarmAssigned;
    object.observer?.onCommit({ writes: this.#writes, changesState: this.#changesState, deletes: this.#deletes });

    for (const { run, execution, changes } of this.#inAnswerOrder()) {
      run.isCommitted = changes;
      const outcome = changes ? "committed" : "unchanged";
      run.answer(execution.verdict, execution.effect ? outcome : "failed", execution.failure);
    }
  }

  /** Adds waiting runs until the batch is full, or the time is past `until`. */
  #addWaiting(until: number): void {
    while (!this.#isFull && performance.now() < until) {
      if (!this.#addSuccessors(until)) return;
      const access = this.#nextToShare();
      const run = access?.run;
      if (!run) return;
      // A batch ends at a call that may not begin, which is refused when its own turn comes.
      if (!run.mayBegin || !this.#addIfItFits(run, access)) return;
    }
  }

  /** Adds the successors of the last part. Returns whether the batch may take more runs. */
  #addSuccessors(until: number): boolean {
    const last = this.#parts.at(-1);
    if (!last?.run.line.successors || last.execution.failure) return true;
    for (const run of last.run.successors()) {
      if (!this.#addIfItFits(run, this.#access)) break;
      if (this.#isFull || performance.now() >= until) return false;
    }
    return true;
  }

  /**
   * Executes `run` and adds it. If it cannot share the commit, its execution is dropped.
   */
  #addIfItFits(run: MethodRun, access: Access): boolean {
    const execution = run.execute(access, this.#next) as Execution;
    const writes = execution.effect?.writes;
    const isFailedSuccessor = run.isSuccessor && execution.failure;
    const isTooLarge = writes && this.#writes && !this.#writes.hasRoomFor(writes);
    // A commit that creates and deletes the object would record no deletion, and older messages would create it again.
    const undoesCreation = execution.effect?.deletes && this.#row.state === undefined && this.#next.state !== undefined;
    if (isFailedSuccessor || isTooLarge || undoesCreation) {
      run.waitAgain();
      return false;
    }
    this.#add(run, execution);
    return true;
  }

  /**
   * The next waiting run that may join the batch. Calls in the key's queue come first. If the batch has a message, the
   * messages behind it in the backlog may follow, without waiting for the scheduler.
   */
  #nextToShare(): Access | undefined {
    const { queue, backlog } = this.#access.object;
    const partsInQueue = this.#parts.length - this.#successors - Math.max(0, this.#messages - 1);
    const queued = queue[partsInQueue];
    if (queued && mayFollow(queued)) return queued;

    const message = this.#messages > 0 ? backlog?.[this.#messages] : undefined;
    return message && mayFollow(message) ? message : undefined;
  }

  #add(run: MethodRun, execution: Execution): void {
    const { effect, verdict } = execution;
    const changes = effect !== undefined && this.#apply(effect);
    this.#parts.push({ run, execution, changes });

    if (run.isSuccessor) this.#successors++;
    else if (run.job) this.#messages++;
    if ("outcome" in verdict) this.#outcomesLength += verdict.outcome.length;
    this.#isFull ||= this.#parts.length >= MAX_RUNS || this.#outcomesLength > MAX_OUTCOMES_LENGTH;
    run.trace?.step("commit");
  }

  /** Returns whether the turn has changed or sent anything. */
  #apply({ next, writes, changesState, alarmAssigned, deletes, erases = false }: Effect): boolean {
    const before = this.#next;
    this.#next = next;
    if (writes) this.#writes?.add(writes);
    this.#writes ??= writes;
    this.#changesState ||= changesState;
    this.#alarmAssigned ||= alarmAssigned;
    this.#deletes ||= deletes;
    this.#erases ||= erases;
    this.#isFull ||= deletes;
    return erases || writes !== undefined || next.state !== before.state || next.alarm !== before.alarm;
  }

  #commit(): Promise<void> | undefined {
    const runs: Completed[] = [];
    for (const { run, execution, changes } of this.#parts) {
      const { verdict, failure } = execution;
      // The commit also lists a run that changed nothing, if its outcome must be kept or its message removed.
      const isStored = changes || run.line.keep || (run.consumesMessage && !failure);
      if (isStored && "outcome" in verdict) runs.push(run.addToCommit(verdict.outcome));
    }

    // Even without a commit, the answers are valid only if the lease still is.
    if (runs.length === 0) {
      this.#access.check();
      return undefined;
    }

    const change = changeFor(this.#row, { next: this.#next, writes: this.#writes, erases: this.#erases });
    change.runs = runs;
    return this.#access.commit(change, this.#next);
  }

  /**
   * Handles a failed commit. If it was refused and shared, any one run may be the cause, so each is run again alone.
   */
  #fail(error: unknown): void {
    const isUnknown = error instanceof OutcomeUnknown;
    if (isUnknown) this.#access.object.alarmAssigned ||= this.#alarmAssigned;
    for (const { run } of this.#inAnswerOrder()) {
      run.isAlone = true;
      if (isUnknown || this.#parts.length === 1) run.answer(refusalFor(error), "failed");
      else run.waitAgain();
    }
  }

  /**
   * The parts, with the first one last. Answering the first run passes the turn to the next in the queue. So the other
   * parts must be answered before it, which takes them out of the queue.
   */
  #inAnswerOrder(): Part[] {
    return [...this.#parts.slice(1), ...this.#parts.slice(0, 1)];
  }
}

function mayShare({ method, isAlone }: MethodRun): boolean {
  return !method.isAsync && !isAlone;
}

function mayFollow({ run, object }: Access): boolean {
  // A timer never follows another run, because that run's commit may cancel it.
  if (!run || !mayShare(run) || run.line.due !== undefined) return false;
  return object.shard.held.admits || Boolean(run.line.holds);
}
