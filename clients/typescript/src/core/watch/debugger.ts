/** Tells a process that a debugger holds from one whose code runs on and on. Both answer the inspector alike. */

/** Code that runs uses more of a processor than this, even on a busy machine. */
const MIN_CPU_SHARE = 0.04;

export class DebuggerCheck {
  /** The address at which a debugger can connect, if there is one. */
  #url: () => string | undefined = () => undefined;
  #cpuMs = 0;
  #checkedAt = 0;

  /** A Node.js that was built without the inspector has no such module, and must still load this package. */
  async load(): Promise<void> {
    this.#url = (await import("node:inspector")).url;
  }

  /** Whether a debugger can connect, and the process has hardly computed since the last check. */
  mayBeHolding(): boolean {
    if (!this.#url()) return false;

    const { user, system } = process.cpuUsage();
    const cpuMs = (user + system) / 1000;
    const now = performance.now();
    const share = (cpuMs - this.#cpuMs) / (now - this.#checkedAt);
    this.#cpuMs = cpuMs;
    this.#checkedAt = now;
    return share < MIN_CPU_SHARE;
  }
}
