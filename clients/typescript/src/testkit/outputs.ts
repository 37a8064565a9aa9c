/** The outputs of one object's tasks in the testkit's database, and the answers to their readers. */

import type { Failure } from "../core/wire.js";
import type { OutputEnd } from "../objects/definitions/output.js";
import type { Answer, FollowedEntry, FollowOutput, NewOutput } from "../objects/wire.js";
import type { Row } from "./database.js";
import { MAX_PAGE_ENTRIES } from "./entries.js";

export class TestOutput {
  /** How many events come before the first item of the latest attempt. */
  attemptStart = 0;
  /** When the output expires, on the testkit's clock. */
  expiry = Number.POSITIVE_INFINITY;
  readonly id: string;
  /** The name of its task's definition. */
  readonly definition: string;
  readonly #keepMs: number;
  readonly #events: [number: number, text: string][] = [];

  constructor({ id, task, keep_ms }: NewOutput) {
    this.id = id;
    this.definition = task;
    this.#keepMs = keep_ms;
  }

  get length(): number {
    return this.#events.length;
  }

  begin(attempt: number): void {
    if (attempt <= 1) return;
    this.#events.push([0, JSON.stringify({ type: "restart", attempt })]);
    this.attemptStart = this.#events.length;
  }

  add(item: string): void {
    this.#events.push([this.length + 1, item]);
  }

  end(now: number, status: OutputEnd["status"], failure?: OutputEnd["failure"]): void {
    this.#events.push([0, JSON.stringify({ type: "end", status, failure })]);
    this.expiry = now + this.#keepMs;
  }

  /** The events after `position`. A cursor is `POSITION-LIFE-ID`. A reader that is past the end gets the end again. */
  page(position: number, life: number): { cursor: string; entries: FollowedEntry[] } {
    const from = Number.isFinite(this.expiry) ? Math.min(position, this.length - 1) : position;
    const cursorAfter = (count: number): string => `${from + count}-${life}-${this.id}`;
    const events = this.#events.slice(from, from + MAX_PAGE_ENTRIES);
    return { cursor: cursorAfter(events.length), entries: events.map((event, at) => [cursorAfter(at + 1), ...event]) };
  }
}

export class TestOutputs {
  readonly #byId = new Map<string, TestOutput>();
  readonly #byName = new Map<string, TestOutput>();

  add(started: NewOutput): TestOutput {
    const output = new TestOutput(started);
    this.#byId.set(started.id, output);
    if (started.name !== undefined) this.#byName.set(started.name, output);
    return output;
  }

  find(which: FollowOutput["output"], now: number): TestOutput | undefined {
    const output = "id" in which ? this.#byId.get(which.id) : this.#byName.get(which.name);
    return output && now < output.expiry ? output : undefined;
  }
}

/** Answers a reader of an output. It returns nothing if a long poll must go on waiting. */
export function answerOutputReader(
  line: FollowOutput,
  row: Row | undefined,
  now: number,
  to: number,
): Answer | Failure | undefined {
  const fail = (code: string, message: string): Failure => ({ type: "error", to, code, message });
  const notFound = fail("NOT_FOUND", "the object has no such output");
  if (line.cursor === undefined) {
    const output = row?.outputs.find(line.output, now);
    if (!row || output?.definition !== line.task) return notFound;
    return { type: "appended", to, ...output.page(output.attemptStart, row.life) };
  }

  const [, position, life, id] = /^(\d+)-(\d+)-([1-9]\d*)$/.exec(line.cursor) ?? [];
  if (id === undefined) return { ...fail("INVALID_FIELD", "after: it is not a cursor of an output"), field: "after" };
  if ("id" in line.output && line.output.id !== id) {
    return { ...fail("INVALID_FIELD", "after: it is a cursor of another task"), field: "after" };
  }
  if (row?.life !== Number(life)) return fail("OBJECT_DELETED", "the cursor's object was deleted");

  const output = row.outputs.find({ id }, now);
  if (!output) return fail("LOG_TRIMMED", "the cursor's output has expired");
  if (output.definition !== line.task) return notFound;
  if (Number(position) > output.length) return fail("LOG_REWOUND", "the output ends before the cursor");

  const page = output.page(Number(position), row.life);
  return page.entries.length === 0 && line.wait ? undefined : { type: "appended", to, ...page };
}
