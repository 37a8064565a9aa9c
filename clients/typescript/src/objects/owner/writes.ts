/** The entries, messages and timers of one turn, or of the turns that share a commit. */

import { ObjectError } from "../errors.js";
import type { Change, Collection, EntryChanges, NewOutput, Position, Send } from "../wire.js";

export const MAX_ENTRY_CHANGES = 10_000;
const MAX_SENDS = 1000;
const MAX_BYTES = 4 * 1024 * 1024;
const MAX_LOGS = 100;
const ENTRIES_PER_OUTPUT = 2;

/** The last number of each log. */
export type LogNumbers = ReadonlyMap<string, number>;

/** The JSON text of each changed entry, or `null` for a deleted one. */
type Changes = Map<Position, string | null>;

export class Writes {
  /** By the name of the log or map. */
  readonly #changes: Partial<Record<Collection, Map<string, Changes>>> = {};
  readonly #unnamed: Send[] = [];
  /** `null` cancels the timer. */
  #named: Map<string, Send | null> | undefined;
  /** A name stays here when it is used again, because only a cancel stops the `then` of a task that has ended. */
  #cancelled: Set<string> | undefined;
  /** An output stays here when its task is cancelled or replaced, so that its readers are told. */
  #outputs: NewOutput[] | undefined;
  #logs: LogNumbers | undefined;
  #ownLogs: Map<string, number> | undefined;
  #entries = 0;
  #sends = 0;
  #bytes = 0;

  constructor(logs: LogNumbers | undefined) {
    this.#logs = logs;
  }

  /** With the appends so far. */
  get logs(): LogNumbers | undefined {
    return this.#logs;
  }

  get isEmpty(): boolean {
    return this.#entries === 0 && this.#sends === 0;
  }

  /** Entries and timers belong to a row. Messages do not. */
  get needsRow(): boolean {
    return this.#entries > 0 || this.#allSends().some(isTimer);
  }

  changesOf(collection: Collection, name: string): ReadonlyMap<Position, string | null> | undefined {
    return this.#changes[collection]?.get(name);
  }

  append(name: string, text: string): number {
    const number = (this.#logs?.get(name) ?? 0) + 1;
    if (number === 1 && (this.#logs?.size ?? 0) >= MAX_LOGS) {
      throw new ObjectError("INVALID_STATE", `log: "${name}" is one too many; an object has at most ${MAX_LOGS} logs`);
    }
    this.change("log", name, number, text);
    this.#ownLogs ??= new Map(this.#logs);
    this.#logs = this.#ownLogs.set(name, number);
    return number;
  }

  change(collection: Collection, name: string, position: Position, text: string | null): void {
    const earlier = this.changesOf(collection, name)?.get(position);
    if (earlier === undefined) this.#count(1, 0, sizeOf(text) + sizeOf(position));
    else this.#count(0, 0, sizeOf(text) - sizeOf(earlier));
    this.#changesFor(collection, name).set(position, text);
  }

  /** Deletes all of `positions`, or none if they are too many. */
  deleteAll(collection: Collection, name: string, positions: readonly Position[]): void {
    const changes = this.changesOf(collection, name);
    const added = positions.filter((position) => !changes?.has(position));
    const bytes = added.reduce<number>((sum, position) => sum + sizeOf(position), 0);
    this.#check(added.length, 0, bytes);
    for (const position of positions) this.change(collection, name, position, null);
  }

  send(send: Send): void {
    if (send.name !== undefined) this.#name(send.name, send);
    else {
      this.#count(0, 1, sizeOf(send.args));
      this.#unnamed.push(send);
    }
  }

  startWithOutput(task: Send, output: NewOutput): void {
    this.#check(ENTRIES_PER_OUTPUT, 0, 0);
    this.send({ ...task, id: output.id });
    this.#count(ENTRIES_PER_OUTPUT, 0, 0);
    this.#outputs ??= [];
    this.#outputs.push(output);
  }

  cancel(name: string): void {
    this.#name(name, null);
    this.#cancelled = (this.#cancelled ?? new Set()).add(name);
  }

  /** Whether one commit can take `later` too. */
  hasRoomFor(later: Writes): boolean {
    return !this.#excess(later.#entries, later.#sends, later.#bytes);
  }

  /** Adds the writes of the next turn, which has begun with these log numbers. */
  add(later: Writes): void {
    for (const collection of COLLECTIONS) {
      for (const [name, changes] of later.#changes[collection] ?? []) {
        const mine = this.#changesFor(collection, name);
        for (const [position, text] of changes) mine.set(position, text);
      }
    }
    this.#unnamed.push(...later.#unnamed);
    for (const [name, send] of later.#named ?? []) this.#named = (this.#named ?? new Map()).set(name, send);
    for (const name of later.#cancelled ?? []) this.#cancelled = (this.#cancelled ?? new Set()).add(name);
    if (later.#outputs) this.#outputs = [...(this.#outputs ?? []), ...later.#outputs];
    this.#logs = later.#logs;
    this.#count(later.#entries, later.#sends, later.#bytes);
  }

  /** Adds them to a commit. Without a row after it, only the messages are left. */
  addTo(change: Change, hasRow: boolean): void {
    const sends = hasRow ? this.#allSends() : this.#unnamed.filter((send) => !isTimer(send));
    if (sends.length > 0) change.sends = sends;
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

  #allSends(): Send[] {
    return this.#named ? [...this.#unnamed, ...[...this.#named.values()].filter((send) => !!send)] : this.#unnamed;
  }

  #name(name: string, send: Send | null): void {
    const earlier = this.#named?.get(name);
    this.#count(0, earlier === undefined ? 1 : 0, sizeOf(send?.args) - sizeOf(earlier?.args));
    this.#named = (this.#named ?? new Map()).set(name, send);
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

  #count(entries: number, sends: number, bytes: number): void {
    this.#check(entries, sends, bytes);
    this.#entries += entries;
    this.#sends += sends;
    this.#bytes += bytes;
  }

  #check(entries: number, sends: number, bytes: number): void {
    const limit = this.#excess(entries, sends, bytes);
    if (limit) throw new ObjectError("INVALID_STATE", `a turn may have at most ${limit}; do the rest in another turn`);
  }

  /** The limit that so much more would pass. */
  #excess(entries: number, sends: number, bytes: number): string | undefined {
    if (this.#entries + entries > MAX_ENTRY_CHANGES) return `${MAX_ENTRY_CHANGES} changes of entries`;
    if (this.#sends + sends > MAX_SENDS) return `${MAX_SENDS} messages, timers and cancellations`;
    return this.#bytes + bytes > MAX_BYTES ? `${MAX_BYTES} bytes of entries and arguments` : undefined;
  }
}

const COLLECTIONS = ["log", "map"] as const;

/** A holder without tasks refuses a name that is both cancelled and set. */
export function withEachNameOnce(change: Change): Change {
  if (!change.cancels || !change.sends) return change;
  const names = new Set(change.sends.map(({ name }) => name));
  return { ...change, cancels: change.cancels.filter((name) => !names.has(name)) };
}

/** A task is stored as a timer. */
function isTimer({ at, task }: Send): boolean {
  return at !== undefined || task === true;
}

function sizeOf(value: Position | null | undefined): number {
  return typeof value === "string" ? Buffer.byteLength(value) : 0;
}
