/** Says whose code is running. It travels in the async context of that code, and of all that the code starts. */

/** The sorts of work that can be blamed for a stall or a crash, and then be held (C10). */
export type Work = "method" | "open" | "live";

/**
 * Alarms have rules of their own. So has "background" code: messages, timers, tasks, and the blocks and calls of alarms
 * and tasks. Such code is only named in the log.
 */
export type Role = Work | "alarm" | "background";

/** One call of a method, a block, a handler or the like. */
export interface Code {
  readonly kind: string;
  readonly key: string;
  /** The name of the method, the handler or the task. */
  readonly name: string;
  readonly role: Role;
  /** What the code's timers belong to. By default that is this call, which is over when it has returned. */
  readonly owner?: Lifetime;
}

export interface Lifetime {
  isOver: boolean;
}

/** Code that has begun. */
export interface BegunCode {
  readonly code: Code;
  /** Tells this call from the next. */
  readonly run: number;
  /** Once it is over, this context has only leaked, and may be that of anybody's code. */
  readonly lifetime: Lifetime;
  /** The watch of the executor that has begun it. A process may have several. */
  readonly watch: object;
}

export function workOf({ role }: Code): Work | undefined {
  return role === "alarm" || role === "background" ? undefined : role;
}
