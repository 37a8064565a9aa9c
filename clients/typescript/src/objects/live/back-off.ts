/**
 * Slows down the loads of a key whose loads or saves fail.
 *
 * Stock clients return at once, whatever the close code. So they are not refused, but wait in the next instance.
 */

export const FIRST_PAUSE_MS = 250;
export const MAX_PAUSE_MS = 10_000;
export const FORGET_AFTER_MS = 30_000;
export const MAX_KEYS = 10_000;

interface Failures {
  readonly count: number;
  readonly lastAt: number;
}

export class BackOff {
  /** The key whose last failure is oldest comes first. */
  readonly #failures = new Map<string, Failures>();

  noteFailure(key: string): void {
    const now = performance.now();
    this.#forgetOld(now);

    const count = (this.#failures.get(key)?.count ?? 0) + 1;
    this.#failures.delete(key);
    this.#failures.set(key, { count, lastAt: now });
  }

  /** How long the key's next load must wait from now. It is 0 or less if it need not. */
  pauseFor(key: string): number {
    const now = performance.now();
    this.#forgetOld(now);

    const failures = this.#failures.get(key);
    if (!failures) return 0;
    const pauseMs = Math.min(FIRST_PAUSE_MS * 2 ** (failures.count - 1), MAX_PAUSE_MS);
    return failures.lastAt + pauseMs - now;
  }

  #forgetOld(now: number): void {
    for (const [key, { lastAt }] of this.#failures) {
      if (now - lastAt < FORGET_AFTER_MS && this.#failures.size <= MAX_KEYS) return;
      this.#failures.delete(key);
    }
  }
}
