/** Notices a frozen holder, by measuring how long it has sent nothing while this process was running. */

const CHECK_EVERY_MS = 250;
/**
 * A working holder answers each renewal of the lease within a second, so one that is silent for this long is frozen.
 */
export const MAX_SILENCE_MS = 5000;

/**
 * Measures silence by counting timer runs, not by reading a clock. So a long pause of this process or of the machine
 * counts as only one check, and is not blamed on the holder.
 */
export class Silence {
  readonly #timer: NodeJS.Timeout;
  #checks = 0;

  /** Calls `onSilent` at each check after `MAX_SILENCE_MS`, until `reset`. */
  constructor(onSilent: () => void) {
    const check = (): void => {
      this.#checks++;
      if (this.#checks * CHECK_EVERY_MS >= MAX_SILENCE_MS) onSilent();
    };
    this.#timer = setInterval(check, CHECK_EVERY_MS).unref();
  }

  reset(): void {
    this.#checks = 0;
  }

  stop(): void {
    clearInterval(this.#timer);
  }
}
