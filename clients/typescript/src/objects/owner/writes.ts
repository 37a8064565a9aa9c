/**
 * Collects what a turn writes beside its state: entries, messages, timers, tasks, events, and rows of tables.
 *
 * It enforces the limits of one commit as each write is made. The writes of turns that share a commit are merged.
 */

import { markTooLarge } from "../../core/errors.js";
import { ObjectError } from "../errors.js";
import type { Change, Collection, EntryChanges, NewOutput, Position, RowsStep, Send } from "../wire.js";

export const MAX_ENTRY_CHANGES = 10_000;
export const MAX_SENDS = 1000;
export const MAX_BYTES = 4 * 1024 * 1024;
export const MAX_LOGS = 100;
/** The output of a task counts as this many changes of entries. */
const ENTRIES_PER_OUTPUT = 2;

/** The last number of each log. */
export type LogNumbers = ReadonlyMap<string, number>;

/** The JSON text of each changed entry, or `null` for a deleted one. */
type Changes = Map<Position, string | null>;

/** What writes count towards the limits of a commit. */
interface Amount {
  readonly entries?: number;
  readonly sends?: number;
  readonly bytes?: number;
}

export class Writes {
  /** The changed entries, by the name of their log or map. */
  readonly #changes: Partial<Record<Collection, Map<string, Changes>>> = {};
  /** The messages, and the timers and tasks that have no name. */
  readonly #unnamed: Send[] = [];
  /** The timers and tasks that have a name. `null` cancels the one of that name. */
  #named: Map<string, Send | null> | undefined;
  /**
   * The cancelled names. A name stays here when the turn uses it again, because only a cancellation stops the `then` of
   * a task that has already ended.
   */
  #cancelled: Set<string> | undefined;
  /** An output stays here when its task is cancelled or replaced, so that its readers are told. */
  #outputs: NewOutput[] | undefined;
  /** The JSON text of each published event. Events never go to the holder. */
  #events: string[] | undefined;
  /** The JSON text of each row that the turn has inserted, by the name of its table. */
  #inserted: Map<string, string[]> | undefined;
  /** The JSON text of all the object's rows after the turn, by the name of their derived table. */
  #derived: Map<string, string> | undefined;
  /** The rows of the later turns in the same commit. Each turn's stay apart, so that constraints judge each. */
  #laterSteps: RowsStep[] | undefined;
  /** The value of `unannouncedParts`, once these are the writes of several turns. */
  #unannounced: Set<string> | undefined;
  #logs: LogNumbers | undefined;
  /** A private copy of the log numbers, made at the first append. The map that the constructor gets is the row's. */
  #ownLogs: Map<string, number> | undefined;
  #entries = 0;
  #sends = 0;
  #bytes = 0;

  constructor(logs: LogNumbers | undefined) {
    this.#logs = logs;
  }

  /** The last number of each log, including the appends so far. */
  get logs(): LogNumbers | undefined {
    return this.#logs;
  }

  get events(): readonly string[] | undefined {
    return this.#events;
  }

  /** The logs and maps that have a changed entry, as `partName` gives them. */
  get changedParts(): string[] {
    const parts: string[] = [];
    for (const collection of COLLECTIONS) {
      for (const name of this.#changes[collection]?.keys() ?? []) parts.push(partName(collection, name));
    }
    return parts;
  }

  /** Those of `changedParts` that a turn has changed without publishing an event. */
  get unannouncedParts(): Iterable<string> {
    return this.#unannounced ?? (this.#events ? [] : this.changedParts);
  }

  get isEmpty(): boolean {
    return this.#entries === 0 && this.#sends === 0 && !this.#inserted && !this.#derived && !this.#laterSteps;
  }

  /** Only messages, events and inserted rows have an effect if the object has no row. */
  get hasEffectWithoutRow(): boolean {
    return this.#events !== undefined || this.#inserted !== undefined || this.#unnamed.some((send) => !isTimer(send));
  }

  /** Whether these writes need the object to have a row. Entries and timers do. Messages and inserts do not. */
  get needsRow(): boolean {
    return this.#entries > 0 || this.#allSends().some(isTimer);
  }

  changesOf(collection: Collection, name: string): ReadonlyMap<Position, string | null> | undefined {
    return this.#changes[collection]?.get(name);
  }

  append(name: string, text: string): number {
    const number = (this.#logs?.get(name) ?? 0) + 1;
    if (number === 1 && (this.#logs?.size ?? 0) >= MAX_LOGS) {
      const message = `log: "${name}" is one too many; an object has at most ${MAX_LOGS} logs`;
      throw new ObjectError("INVALID_STATE", message).withFacts({ field: "log" });
    }

    this.change("log", name, number, text);
    this.#ownLogs ??= new Map(this.#logs);
    this.#ownLogs.set(name, number);
    this.#logs = this.#ownLogs;
    return number;
  }

  change(collection: Collection, name: string, position: Position, text: string | null): void {
    const earlier = this.changesOf(collection, name)?.get(position);
    if (earlier === undefined) this.#count({ entries: 1, bytes: sizeOf(text) + sizeOf(position) });
    else this.#count({ bytes: sizeOf(text) - sizeOf(earlier) });
    this.#changesFor(collection, name).set(position, text);
  }

  /** Deletes all of `positions`, or none if they are too many. */
  deleteAll(collection: Collection, name: string, positions: readonly Position[]): void {
    const changes = this.changesOf(collection, name);
    const added = positions.filter((position) => !changes?.has(position));
    const bytes = added.reduce<number>((sum, position) => sum + sizeOf(position), 0);
    this.#check({ entries: added.length, bytes });
    for (const position of positions) this.change(collection, name, position, null);
  }

  send(send: Send): void {
    if (send.name !== undefined) {
      this.#setNamed(send.name, send);
    } else {
      this.#count({ sends: 1, bytes: sizeOf(send.args) });
      this.#unnamed.push(send);
    }
  }

  publish(event: string): void {
    this.#count({ sends: 1, bytes: sizeOf(event) });
    this.#events ??= [];
    this.#events.push(event);
  }

  /** Adds the JSON text of one row. */
  insert(table: string, row: string): void {
    const rows = this.#inserted?.get(table) ?? [];
    const punctuation = rows.length === 0 ? "[]" : ",";
    this.#count({ bytes: sizeOf(row) + punctuation.length });
    rows.push(row);
    this.#inserted ??= new Map();
    this.#inserted.set(table, rows);
  }

  /** Sets the JSON text of all the object's rows in a derived table. Call it once for each table. */
  derive(table: string, rows: string): void {
    this.#count({ bytes: sizeOf(rows) });
    this.#derived ??= new Map();
    this.#derived.set(table, rows);
  }

  startWithOutput(task: Send, output: NewOutput): void {
    this.#check({ entries: ENTRIES_PER_OUTPUT });
    this.send({ ...task, id: output.id });
    this.#count({ entries: ENTRIES_PER_OUTPUT });
    this.#outputs ??= [];
    this.#outputs.push(output);
  }

  cancel(name: string): void {
    this.#setNamed(name, null);
    this.#cancelled ??= new Set();
    this.#cancelled.add(name);
  }

  /** Whether one commit can take `later` too. */
  hasRoomFor(later: Writes): boolean {
    return !this.#exceededLimit(later.#total);
  }

  /** Adds the writes of the next turn in the same commit. That turn must have begun with this one's log numbers. */
  add(later: Writes): void {
    this.#unannounced ??= new Set(this.unannouncedParts);
    for (const part of later.unannouncedParts) this.#unannounced.add(part);

    for (const collection of COLLECTIONS) {
      for (const [name, changes] of later.#changes[collection] ?? []) {
        const mine = this.#changesFor(collection, name);
        for (const [position, text] of changes) mine.set(position, text);
      }
    }

    this.#unnamed.push(...later.#unnamed);
    for (const [name, send] of later.#named ?? []) {
      this.#named ??= new Map();
      this.#named.set(name, send);
    }
    for (const name of later.#cancelled ?? []) {
      this.#cancelled ??= new Set();
      this.#cancelled.add(name);
    }
    if (later.#outputs) this.#outputs = [...(this.#outputs ?? []), ...later.#outputs];
    if (later.#events) this.#events = [...(this.#events ?? []), ...later.#events];

    const step = later.#ownStep();
    if (step) {
      this.#laterSteps ??= [];
      this.#laterSteps.push(step);
    }

    this.#logs = later.#logs;
    this.#count(later.#total);
  }

  /** Adds these writes to a commit. If the object has no row after the commit, only messages and rows are kept. */
  addTo(change: Change, hasRow: boolean): void {
    const sends = hasRow ? this.#allSends() : this.#unnamed.filter((send) => !isTimer(send));
    if (sends.length > 0) change.sends = sends;

    const step = this.#ownStep();
    if (step) change.rows = [step, ...(this.#laterSteps ?? [])];
    else if (this.#laterSteps) change.rows = this.#laterSteps;
    if (!hasRow) return;

    if (this.#cancelled) change.cancels = [...this.#cancelled];
    if (this.#entries === 0) return;
    if (this.#outputs) change.outputs = this.#outputs;

    const entries: EntryChanges[] = [];
    for (const [log, changes] of this.#changes.log ?? []) {
      entries.push({ log, last: this.#logs?.get(log) ?? 0, changes: [...changes] });
    }
    for (const [map, changes] of this.#changes.map ?? []) entries.push({ map, changes: [...changes] });
    if (entries.length > 0) change.entries = entries;
  }

  get #total(): Amount {
    return { entries: this.#entries, sends: this.#sends, bytes: this.#bytes };
  }

  /** The rows of the turn for which these writes were made, if it has any. */
  #ownStep(): RowsStep | undefined {
    if (!this.#derived && !this.#inserted) return undefined;
    const tables = [...(this.#derived ?? [])];
    for (const [table, rows] of this.#inserted ?? []) tables.push([table, `[${rows.join(",")}]`]);
    return Object.fromEntries(tables);
  }

  #allSends(): Send[] {
    if (!this.#named) return this.#unnamed;
    const named = [...this.#named.values()].filter((send) => !!send);
    return [...this.#unnamed, ...named];
  }

  #setNamed(name: string, send: Send | null): void {
    const earlier = this.#named?.get(name);
    this.#count({ sends: earlier === undefined ? 1 : 0, bytes: sizeOf(send?.args) - sizeOf(earlier?.args) });
    this.#named ??= new Map();
    this.#named.set(name, send);
  }

  #changesFor(collection: Collection, name: string): Changes {
    this.#changes[collection] ??= new Map();
    const byName = this.#changes[collection];
    let changes = byName.get(name);
    if (!changes) {
      changes = new Map();
      byName.set(name, changes);
    }
    return changes;
  }

  /** Counts `more` towards the limits, or throws if it would exceed one. */
  #count(more: Amount): void {
    this.#check(more);
    this.#entries += more.entries ?? 0;
    this.#sends += more.sends ?? 0;
    this.#bytes += more.bytes ?? 0;
  }

  #check(more: Amount): void {
    const limit = this.#exceededLimit(more);
    if (limit) throw new TurnTooLarge(`a turn may have at most ${limit}`);
  }

  /** Describes the limit that this much more would exceed, if there is one. */
  #exceededLimit({ entries = 0, sends = 0, bytes = 0 }: Amount): string | undefined {
    if (this.#entries + entries > MAX_ENTRY_CHANGES) return `${MAX_ENTRY_CHANGES} changes of entries`;
    if (this.#sends + sends > MAX_SENDS) return `${MAX_SENDS} messages, timers and cancellations`;
    return this.#bytes + bytes > MAX_BYTES ? `${MAX_BYTES} bytes of entries, arguments and rows` : undefined;
  }
}

/** A turn exceeds a limit. */
export class TurnTooLarge extends ObjectError {
  readonly #rule: string;

  constructor(rule: string) {
    super("INVALID_STATE", markTooLarge(`${rule}; do the rest in another turn`));
    this.#rule = rule;
    this.withFacts({ tooLarge: true });
  }

  /** The message for work that cannot be split into several turns. */
  get withoutAdvice(): string {
    return markTooLarge(this.#rule);
  }
}

const COLLECTIONS = ["log", "map"] as const;

/** Tells a log from a map of the same name. */
export function partName(collection: Collection, name: string): string {
  return `${collection} ${name}`;
}

/** Whether `send` is stored as a timer, as a task also is. */
function isTimer({ at, task }: Send): boolean {
  return at !== undefined || task === true;
}

function sizeOf(value: Position | null | undefined): number {
  return typeof value === "string" ? Buffer.byteLength(value) : 0;
}
