/**
 * Finds the work that may begin, without looking at all the work that waits.
 *
 * Work first waits for its time. If an obstacle then keeps it from beginning, such as a missing shard, it waits in the
 * queue of that obstacle. Only the head of such a queue is tried.
 */

export class Timetable<T> {
  readonly #obstacleOf: (work: T) => string | undefined;
  /** The work that waits for its time, ordered by time. */
  readonly #timed: { time: number; queue: Set<T> }[] = [];
  readonly #blocked = new Map<string, Set<T>>();
  readonly #queueOf = new Map<T, Set<T>>();

  /** @param obstacleOf Names what keeps work from beginning, such as a shard. */
  constructor(obstacleOf: (work: T) => string | undefined) {
    this.#obstacleOf = obstacleOf;
  }

  /** Adds `work` for `time`. If it was added before, this replaces its earlier time. */
  add(work: T, time: number): void {
    this.remove(work);
    this.#queueOf.set(work, this.#queueAt(time).add(work));
  }

  remove(work: T): void {
    this.#queueOf.get(work)?.delete(work);
    this.#queueOf.delete(work);
  }

  nextTime(): number {
    while (this.#timed[0]?.queue.size === 0) this.#timed.shift();
    return this.#timed[0]?.time ?? Number.POSITIVE_INFINITY;
  }

  waitsFor(obstacle: string): boolean {
    return Boolean(this.#blocked.get(obstacle)?.size);
  }

  startDue(now: number, start: (work: T) => void): void {
    for (const [obstacle, queue] of this.#blocked) {
      for (const work of queue) {
        if (this.#obstacleOf(work) === obstacle) break;
        this.#startOrBlock(work, start);
      }
      if (queue.size === 0) this.#blocked.delete(obstacle);
    }

    while (this.nextTime() <= now) {
      const due = this.#timed.shift()?.queue ?? [];
      for (const work of due) this.#startOrBlock(work, start);
    }
  }

  #startOrBlock(work: T, start: (work: T) => void): void {
    const obstacle = this.#obstacleOf(work);
    this.remove(work);
    if (obstacle === undefined) {
      start(work);
    } else {
      const queue = (this.#blocked.get(obstacle) ?? new Set()).add(work);
      this.#blocked.set(obstacle, queue);
      this.#queueOf.set(work, queue);
    }
  }

  /** Finds the queue for `time` by binary search, or inserts one. */
  #queueAt(time: number): Set<T> {
    let low = 0;
    let high = this.#timed.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      const found = this.#timed[middle];
      if (found?.time === time) return found.queue;
      if (found && found.time < time) low = middle + 1;
      else high = middle;
    }

    const queue = new Set<T>();
    this.#timed.splice(low, 0, { time, queue });
    return queue;
  }
}
