/** A task's output, as the service sees it. docs/objects/tasks.md is the manual. */

import type { Schema } from "../values/schema.js";
import type { Turn } from "./api.js";
import type { Task, TaskDefinition, TaskFailure, TaskOptions } from "./task.js";
import type { TimerOptions } from "./turn.js";

/** The options of a task that has an output. It emits `Emitted`, and its readers get `Item`. */
export interface OutputTaskOptions<Result = unknown, Emitted = unknown, Item = Emitted> extends TaskOptions<Result> {
  /** The schema of an item, or `true` for any JSON value. An item may contain `Uint8Array`s, and has at most 1 MiB. */
  output: Schema<Emitted, Item> | true;
  /** How long the output can be read after the task has ended, from a second to 365 days. Default: 3,600,000. */
  keepOutputMs?: number;
}

/** One attempt of a task that has an output. */
export interface OutputTask<Item = unknown> extends Task {
  /**
   * Adds an item to the output. It waits only if too many items are not stored yet.
   *
   * You need not await it: items keep the order of the calls, and a failure never becomes an unhandled rejection. If an
   * item is refused, the attempt fails, even if you catch the error, and so does every later `emit`. The attempt also
   * fails once 100,000 items or 64 MiB wait to be stored.
   * @throws AttemptEnded, or an `ObjectError` if the item is refused.
   */
  emit(item: Item): Promise<void>;
}

/** A task whose output any process can read. {@link Kind.task} defines it, with the option `output`. */
// biome-ignore lint/suspicious/noExplicitAny: As for `TaskDefinition`.
export interface OutputTaskDefinition<Args extends unknown[] = any, T = any, Item = unknown>
  extends TaskDefinition<Args, T> {
  /** Like {@link TaskDefinition.start}, and returns the task's id. */
  start(turn: Turn<T>, ...args: Args): string;
  /** Like {@link TaskDefinition.with}. */
  with(when: TimerOptions): OutputTaskDefinition<Args, T, Item>;
  /**
   * Yields each event of one task of the object `key` once and in order, through moves and crashes. The last is `end`.
   * Readers share what it yields, and must not change it.
   *
   * A cancelled attempt's buffered items are dropped, and its output can stay about 12 minutes beyond `keepOutputMs`.
   * If an operator retries a failed task, its events follow the end, and only a new reader gets them.
   * @throws NotFound if there is no such output, or if a different task function has written it. CursorLost if the
   * output that the cursor points into is gone. NotRun with the code `UNREACHABLE` when this process stops.
   */
  output(key: string, options: OutputOptions): AsyncGenerator<OutputEvent<Item>, void, undefined>;
  /**
   * Like `output`, but makes the first read at once, and does not wait for an item. Await it before you send the status
   * of an event stream, so that its error can still become the response.
   */
  openOutput(key: string, options: OutputOptions): Promise<AsyncGenerator<OutputEvent<Item>, void, undefined>>;
}

/** The options of {@link OutputTaskDefinition.output}. Set either `id` or `name`. */
export interface OutputOptions {
  /** What `start` has returned. */
  id?: string;
  /**
   * Selects the task that was last started under this name. With `after`, reading continues in the cursor's task, even
   * if a newer task has taken the name.
   */
  name?: string;
  /** The cursor of the reader's last event. `null` and `""` count as none. Default: from the latest attempt's start. */
  after?: string | null;
  /** How long the first read is tried, 1 to 3,600,000. Default: 30,000. */
  timeoutMs?: number;
  /** Ends the iteration without an error and without `end`, also while it waits. */
  signal?: AbortSignal;
}

/** What the reader of an output gets. */
export type OutputEvent<Item = unknown> = OutputItem<Item> | OutputRestart | OutputEnd;

/** The task has emitted an item. */
export interface OutputItem<Item = unknown> {
  /** Tells the events apart. */
  readonly type: "item";
  /** Pass it as `after` to continue after this event, from any process. */
  readonly cursor: string;
  /** The item. */
  readonly value: Item;
}

/** Another attempt has begun. Discard the items so far. */
export interface OutputRestart {
  /** Tells the events apart. */
  readonly type: "restart";
  /** Pass it as `after` to continue after this event, from any process. */
  readonly cursor: string;
  /** The number of the new attempt. */
  readonly attempt: number;
}

/** The task has ended. */
export interface OutputEnd {
  /** Tells the events apart. */
  readonly type: "end";
  /** A reader that passes it as `after` gets the end again. */
  readonly cursor: string;
  /** A task that was replaced or dropped counts as cancelled. */
  readonly status: "succeeded" | "failed" | "cancelled";
  /** The last error, if it has failed. */
  readonly failure: TaskFailure | null;
}
