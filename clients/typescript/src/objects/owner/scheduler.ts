/**
 * Decides when messages, timers, alarms and tasks begin, so that callers and the renewal of the lease come first.
 *
 * Each piece of such work is a job, and the jobs of one method form a lane. The lanes get equal shares of the time, and
 * while callers are active, all jobs together get half.
 *
 * Nothing can pause a job once it has begun, and an async one may block the event loop much later. So each job "books"
 * the time that it is expected to take: it moves its lane's `bookedUntil` ahead. A lane that is booked too far ahead
 * begins no more jobs. So its jobs begin no faster than the event loop could finish them.
 */

// A test may fake the globals, and jobs must still go on after a pause.
import { clearTimeout, setTimeout } from "node:timers";
import { callerCount, unscoped } from "../../core/scope.js";
import { Meter } from "./meter.js";

/**
 * A slice is the time in which jobs may begin, in one iteration of the event loop. Its length equals the time that
 * other work took in that iteration, but stays within these bounds.
 */
const MIN_SLICE_MS = 5;
const MAX_SLICE_MS = 50;
/**
 * Callers count as active for this long after the last one. This must be longer than a call takes on a busy machine.
 */
const CALLERS_ACTIVE_MS = 2000;
/** The longest pause in favour of callers. */
const MAX_PAUSE_MS = 1000;
/** A lane begins no further job while its `bookedUntil` is more than this far in the future. */
const MAX_BOOKED_MS = 200;
/**
 * Until enough jobs of a lane have finished, its measured cost is not trusted. Each of its jobs is then expected to
 * take at least this long.
 */
const UNKNOWN_COST_MS = 30;
/**
 * How far a lane's measured cost is trusted. For each job that has finished in about the last second, this many running
 * jobs are booked at that cost. Further jobs are booked at `UNKNOWN_COST_MS` or more.
 */
const TRUSTED_PER_FINISHED = 8;
/** Measuring async jobs is slow. If they cost less than this, only one is measured in each `SAMPLE_EVERY_MS`. */
const CHEAP_MS = 1;
const SAMPLE_EVERY_MS = 100;
/** A lane in which jobs have been waiting for this long has a backlog. */
const BACKLOG_MS = 1000;

/** In the testkit these clocks stand still, so a slow machine causes no backlog there. */
interface Clocks {
  readonly wallClock: () => number;
  readonly steadyClock: () => number;
}

/** The jobs of one method or task, or the alarms of one kind. */
class Lane {
  readonly waiting = new Set<Job>();
  /** The time that the lane's jobs have used. The lane that has used the least goes next. */
  usedMs = 0;
  /**
   * The time at which all admitted jobs of the lane are expected to have finished, given its share of the event loop.
   */
  bookedUntil = 0;
  /** How many jobs are admitted and not finished. */
  running = 0;
  /** How long a job of this lane blocks the event loop. The estimate rises at once, and falls slowly. */
  costMs = 0;
  /** How long its measured jobs have blocked the event loop after their first `await`, on average. */
  laterStepsMs = 0;
  #finished = 0;
  #finishedAt = 0;
  #sampledAt = Number.NEGATIVE_INFINITY;
  #wasEmptyAt = 0;
  #tookLatest = false;

  add(job: Job, steadyNow: number): void {
    if (this.waiting.size === 0) this.#wasEmptyAt = steadyNow;
    this.waiting.add(job);
  }

  /**
   * The next job, usually the oldest. During a backlog, every second choice is the job that fell due last, so that new
   * work does not wait behind the whole backlog.
   */
  choose(steadyNow: number): Job | undefined {
    const hasBacklog = steadyNow - this.#wasEmptyAt >= BACKLOG_MS;
    this.#tookLatest = hasBacklog && !this.#tookLatest;

    let [chosen] = this.waiting;
    if (chosen && this.#tookLatest) {
      for (const job of this.waiting) {
        if (job.due >= chosen.due) chosen = job;
      }
    }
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

  /** The count of finished jobs, which halves each second. */
  #recentlyFinished(now: number): number {
    return this.#finished * 0.5 ** ((now - this.#finishedAt) / 1000);
  }
}

/** One message, timer or alarm, or the beginning of an attempt. */
export class Job {
  /** When the job fell due, in Unix milliseconds. */
  readonly due: number;
  readonly #scheduler: Scheduler;
  readonly #lane: Lane;
  #onAdmitted: (() => void) | undefined;
  #booking: { readonly ms: number; readonly factor: number } | undefined;
  #meter: Meter | undefined;
  #spentMs = 0;
  /** The part of `#spentMs` until the job's first `await`. It is known for every job. */
  #firstStepMs = 0;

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

  /**
   * Lets the job begin, and books its time. Its lane gets `1 / factor` of the event loop, so it books `factor` times
   * its cost.
   */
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
      this.#firstStepMs = performance.now() - began;
      this.#spend(this.#firstStepMs);
      const finish = (): void => this.#finish(result instanceof Promise);
      if (result instanceof Promise) result.then(finish, finish);
      else finish();
    }
  }

  /** Stops waiting and measuring, and frees the booked time beyond `keptMs`. Calling it again is harmless. */
  end(keptMs = 0): void {
    const lane = this.#lane;
    lane.waiting.delete(this);
    this.#meter?.close();
    if (this.#booking) {
      lane.running--;
      lane.bookedUntil -= Math.max(0, this.#booking.ms - keptMs) * this.#booking.factor;
      this.#scheduler.wake();
    }
    this.#meter = undefined;
    this.#booking = undefined;
  }

  #spend(ms: number): void {
    this.#spentMs += ms;
    this.#scheduler.charge(this.#lane, ms);
  }

  #finish(hasAwaited: boolean): void {
    const lane = this.#lane;

    // An async job that was not measured is charged the average of those that were. It is not charged `costMs`: that
    // estimate would then confirm itself, and one slow job would slow down all that follow.
    if (this.#meter) lane.laterStepsMs = (3 * lane.laterStepsMs + this.#spentMs - this.#firstStepMs) / 4;
    else if (hasAwaited) this.#spend(Math.min(lane.laterStepsMs, CHEAP_MS));

    lane.onFinished(this.#spentMs, performance.now());
    this.end(hasAwaited ? this.#spentMs : 0);
  }
}

export class Scheduler {
  readonly #clocks: Clocks;
  readonly #lanes = new Map<string, Lane>();
  /** The lanes in which jobs may be waiting. */
  readonly #active = new Set<Lane>();
  /**
   * The highest `usedMs` that any lane had when it was chosen. A lane that was idle is raised to this value. Otherwise
   * it would be chosen every time until it had caught up.
   */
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

  /** Makes a job in the lane `name`. Each lane gets an equal share of the time. */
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

  /** Counts that a job has just blocked the event loop for `ms`. If callers are active, jobs then pause for as long. */
  charge(lane: Lane, ms: number): void {
    const now = performance.now();
    lane.usedMs += Math.min(ms, MAX_PAUSE_MS);
    if (!this.#hasCallers(now)) return;

    this.#pausedUntil = Math.min(Math.max(this.#pausedUntil, now - ms) + 2 * ms, now + MAX_PAUSE_MS);
    // No caller could arrive while the job ran, so that time does not count as time without callers.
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

    while (now < end) {
      const hasAdmitted = this.#admitNext(now);
      if (!hasAdmitted) break;
      // A tick runs after all promises that are ready, so the job has had its first step by then.
      await new Promise((resolve) => process.nextTick(resolve));
      now = performance.now();
    }

    this.#isAwake = false;
    this.#wakeWhenDue(now);
  }

  /**
   * Admits a job of the lane that has used the least time, and is not booked too far ahead. Returns whether there was
   * one.
   */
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
