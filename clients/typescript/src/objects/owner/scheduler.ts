/**
 * Decides when messages, timers, alarms and tasks begin, so that callers and the heartbeat come first (M15).
 *
 * Nothing can pause a job once it has begun, and an async one may block much later. So each job books the time that it
 * is expected to take, and a method's jobs begin no faster than the event loop could finish them.
 */

import { callerCount, unscoped } from "../../core/scope.js";
import { Meter } from "./meter.js";

/** How long jobs may begin in one iteration of the event loop. Within these bounds, as long as the rest of it took. */
const MIN_SLICE_MS = 5;
const MAX_SLICE_MS = 50;
/** Callers count as active for this long after the last one. It must outlast a call on a busy machine. */
const CALLERS_ACTIVE_MS = 2000;
/** The longest pause in favour of callers. */
const MAX_PAUSE_MS = 1000;
/** How far ahead one method may book the event loop. */
const MAX_BOOKED_MS = 200;
/** The least that a job is expected to take while too few of its method have finished. */
const UNKNOWN_COST_MS = 30;
/** Each job that has finished in about the last second lets so many run at the measured cost. */
const TRUSTED_PER_FINISHED = 8;
/** Of async jobs that are cheaper than this, only samples are measured. */
const CHEAP_MS = 1;
const SAMPLE_EVERY_MS = 100;
/** A lane in which jobs have been waiting for this long has a backlog. */
const BACKLOG_MS = 1000;

/** In the testkit they stand still, so a slow machine causes no backlog there. */
interface Clocks {
  readonly wallClock: () => number;
  readonly steadyClock: () => number;
}

/** The jobs of one method or task, or the alarms of one kind. */
class Lane {
  readonly waiting = new Set<Job>();
  /** The lane that has used the least time goes next. */
  usedMs = 0;
  bookedUntil = 0;
  /** How many jobs are admitted and not finished. */
  running = 0;
  /** How long a job blocks the event loop. It rises at once, and falls slowly. */
  costMs = 0;
  #finished = 0;
  #finishedAt = 0;
  #sampledAt = Number.NEGATIVE_INFINITY;
  #wasEmptyAt = 0;
  #tookLatest = false;

  add(job: Job, steadyNow: number): void {
    if (this.waiting.size === 0) this.#wasEmptyAt = steadyNow;
    this.waiting.add(job);
  }

  /** The oldest job. During a backlog, every other one is the one that fell due last. */
  choose(steadyNow: number): Job | undefined {
    let [chosen] = this.waiting;
    this.#tookLatest = !this.#tookLatest && steadyNow - this.#wasEmptyAt >= BACKLOG_MS;
    if (chosen && this.#tookLatest) for (const job of this.waiting) if (job.due >= chosen.due) chosen = job;
    return chosen;
  }

  expectedMs(now: number): number {
    const isTrusted = this.running + 1 <= TRUSTED_PER_FINISHED * this.#recentlyFinished(now);
    return isTrusted ? this.costMs : Math.max(this.costMs, UNKNOWN_COST_MS);
  }

  /** Whether to measure the job that begins now. */
  takeSample(now: number): boolean {
    if (this.expectedMs(now) < CHEAP_MS && now - this.#sampledAt < SAMPLE_EVERY_MS) return false;
    this.#sampledAt = now;
    return true;
  }

  onFinished(spentMs: number, now: number): void {
    this.costMs = Math.min(MAX_PAUSE_MS, Math.max(spentMs, (3 * this.costMs + spentMs) / 4));
    this.#finished = this.#recentlyFinished(now) + 1;
    this.#finishedAt = now;
  }

  #recentlyFinished(now: number): number {
    return this.#finished * 0.5 ** ((now - this.#finishedAt) / 1000);
  }
}

/** One message, timer or alarm, or the beginning of an attempt. */
export class Job {
  /** In Unix milliseconds. */
  readonly due: number;
  readonly #scheduler: Scheduler;
  readonly #lane: Lane;
  #onAdmitted: (() => void) | undefined;
  #booking: { readonly ms: number; readonly factor: number } | undefined;
  #meter: Meter | undefined;
  #spentMs = 0;

  constructor(scheduler: Scheduler, lane: Lane, due: number) {
    this.due = due;
    this.#scheduler = scheduler;
    this.#lane = lane;
  }

  /** Waits until the job may begin. `end` must follow. */
  admission(): Promise<void> {
    return new Promise((resolve) => {
      this.#onAdmitted = resolve;
      this.#scheduler.enqueue(this.#lane, this);
    });
  }

  /** Its lane gets one part in `factor` of the event loop's time. */
  admit(now: number, factor: number): void {
    const lane = this.#lane;
    this.#booking = { ms: lane.expectedMs(now), factor };
    lane.bookedUntil = Math.max(lane.bookedUntil, now) + this.#booking.ms * factor;
    lane.running++;
    lane.waiting.delete(this);
    this.#onAdmitted?.();
  }

  /** Runs the service's code, and counts its time. */
  run<T>(mayAwait: boolean, work: () => T): T {
    const began = performance.now();
    let result: T | undefined;
    this.#spentMs = 0;
    if (mayAwait && this.#lane.takeSample(began)) this.#meter = new Meter((ms) => this.#spend(ms));
    try {
      result = this.#meter ? this.#meter.follow(work) : work();
      return result;
    } finally {
      this.#spend(performance.now() - began);
      const finish = (): void => this.#finish(result instanceof Promise);
      if (result instanceof Promise) result.then(finish, finish);
      else finish();
    }
  }

  /** Stops waiting and measuring, and frees what it has booked beyond `keptMs`. It may be called again. */
  end(keptMs = 0): void {
    const lane = this.#lane;
    lane.waiting.delete(this);
    this.#meter?.close();
    if (this.#booking) {
      lane.running--;
      lane.bookedUntil -= Math.max(0, this.#booking.ms - keptMs) * this.#booking.factor;
      this.#scheduler.wake();
    }
    this.#meter = this.#booking = undefined;
  }

  #spend(ms: number): void {
    this.#spentMs += ms;
    this.#scheduler.charge(this.#lane, ms);
  }

  #finish(hasAwaited: boolean): void {
    if (hasAwaited && !this.#meter) this.#spend(Math.max(0, Math.min(this.#lane.costMs, CHEAP_MS) - this.#spentMs));
    this.#lane.onFinished(this.#spentMs, performance.now());
    this.end(hasAwaited ? this.#spentMs : 0);
  }
}

export class Scheduler {
  readonly #clocks: Clocks;
  readonly #lanes = new Map<string, Lane>();
  /** The lanes in which jobs may be waiting. */
  readonly #active = new Set<Lane>();
  /** The `usedMs` of the lanes that are served. An idle lane saves up no time. */
  #usedMs = 0;
  #pausedUntil = 0;
  #callers = callerCount();
  #callersUntil = 0;
  #isAwake = false;
  #timer: NodeJS.Timeout | undefined;

  constructor(clocks: Clocks) {
    this.#clocks = clocks;
  }

  get hasWaitingJobs(): boolean {
    return this.#active.size > 0;
  }

  /** Each `name` gets an equal share of the time. */
  job(name: string, due = this.#clocks.wallClock()): Job {
    const lane = this.#lanes.get(name) ?? new Lane();
    this.#lanes.set(name, lane);
    return new Job(this, lane, due);
  }

  enqueue(lane: Lane, job: Job): void {
    lane.usedMs = Math.max(lane.usedMs, this.#usedMs);
    lane.add(job, this.#clocks.steadyClock());
    this.#active.add(lane);
    this.wake();
  }

  /** A job has just blocked the event loop for `ms`. Active callers get as much. */
  charge(lane: Lane, ms: number): void {
    const now = performance.now();
    lane.usedMs += Math.min(ms, MAX_PAUSE_MS);
    if (!this.#hasCallers(now)) return;
    this.#pausedUntil = Math.min(Math.max(this.#pausedUntil, now - ms) + 2 * ms, now + MAX_PAUSE_MS);
    // No caller could arrive meanwhile.
    this.#callersUntil = Math.min(this.#callersUntil + ms, now + CALLERS_ACTIVE_MS);
  }

  wake(): void {
    if (this.#isAwake || !this.hasWaitingJobs) return;
    this.#isAwake = true;
    clearTimeout(this.#timer);
    const wokenAt = performance.now();
    unscoped(() => setImmediate(() => void this.#runSlice(wokenAt)));
  }

  async #runSlice(wokenAt: number): Promise<void> {
    let now = performance.now();
    const isPaused = this.#pausedUntil - now > MIN_SLICE_MS;
    const end = isPaused ? now : now + Math.min(Math.max(now - wokenAt, MIN_SLICE_MS), MAX_SLICE_MS);
    for (; now < end && this.#admitNext(now); now = performance.now()) {
      // A tick comes after all promises that are ready, so the job has had its first step by then.
      await new Promise((resolve) => process.nextTick(resolve));
    }
    this.#isAwake = false;
    this.#wakeWhenDue(now);
  }

  #admitNext(now: number): boolean {
    let next: Lane | undefined;
    for (const lane of this.#active) {
      if (lane.waiting.size === 0) this.#active.delete(lane);
      else if (lane.bookedUntil - now <= MAX_BOOKED_MS && (!next || lane.usedMs < next.usedMs)) next = lane;
    }
    if (!next) return false;
    this.#usedMs = Math.max(this.#usedMs, next.usedMs);
    const job = next.choose(this.#clocks.steadyClock());
    job?.admit(now, this.#active.size * (this.#hasCallers(now) ? 2 : 1));
    return true;
  }

  #wakeWhenDue(now: number): void {
    for (const lane of this.#active) if (lane.waiting.size === 0) this.#active.delete(lane);
    if (!this.hasWaitingJobs) return;
    const bookedUntil = Math.min(...Array.from(this.#active, (lane) => lane.bookedUntil));
    const waitMs = Math.max(bookedUntil - MAX_BOOKED_MS, this.#pausedUntil - MIN_SLICE_MS) - now;
    if (waitMs > 0) this.#timer = setTimeout(() => this.wake(), Math.min(Math.ceil(waitMs), MAX_PAUSE_MS));
    else this.wake();
  }

  #hasCallers(now: number): boolean {
    if (this.#callers !== callerCount()) this.#callersUntil = now + CALLERS_ACTIVE_MS;
    this.#callers = callerCount();
    return now < this.#callersUntil;
  }
}
