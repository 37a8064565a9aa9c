/**
 * The `Turn` that a block or a method gets: a private copy of one object.
 *
 * Nothing that the block does is visible to others until it is committed. `finish` compares the copy with the row, and
 * returns the turn's effect. If the block throws, the draft is simply dropped.
 */

import { randomBytes } from "node:crypto";
import { checkKey, taskTime, timerTime } from "../checks.js";
import type { Turn } from "../definitions/api.js";
import type { Signature, TaskFunction } from "../definitions/definition.js";
import { Method } from "../definitions/method.js";
import { Table } from "../definitions/table.js";
import type { AnyEntries, Entries, Log, TimerOptions } from "../definitions/turn.js";
import { hasCode, invalidField, ObjectError } from "../errors.js";
import { currentTraceparent } from "../traces.js";
import { type Encoded, type Encoding, encodeAlarm, encodeValue, isSame } from "../values/encoding.js";
import { EntryValues } from "../values/entry-values.js";
import type { Node } from "../values/outline.js";
import type { Answers, Change, Collection, EntriesQuery, Send } from "../wire.js";
import type { Access } from "./access.js";
import { type EntrySource, TurnEntries, TurnLog } from "./entries.js";
import type { LocalKind } from "./local.js";
import type { Committed, Row } from "./object.js";
import { partName, Writes } from "./writes.js";

/** How a method's turn came about. */
export interface Cause {
  /**
   * Whether the turn may have begun on uncommitted changes. It cannot read entries then, because the holder answers
   * from the database, which lacks those changes.
   */
  readonly sharesCommit: boolean;
  readonly isMessage: boolean;
  /** The time of the timer that began the turn, if one did. */
  readonly due: number | undefined;
  /** The `traceparent` of the method's span. */
  readonly traceparent: string | undefined;
}

/** What a turn has done. */
export interface Effect extends Committed {
  /** The row after the turn. It still has the version from before the turn. */
  readonly next: Row;
  readonly alarmAssigned: boolean;
  /** Whether the turn has called `erase`. That needs a commit even if the object was not stored. */
  readonly erases?: boolean;
}

export class Draft<T> implements Turn<T, AnyEntries>, EntrySource {
  readonly key: string;
  /** This is a plain property and no accessor, so that `{ ...turn }` copies it. */
  state: T;
  readonly #access: Access;
  readonly #kind: LocalKind<T>;
  readonly #encoding: Encoding<T>;
  readonly #row: Row;
  readonly #cause: Cause | undefined;
  /**
   * The state before the turn, as this process encodes it. Changes are detected against this and not against the row,
   * because another language may have written the same state as different text.
   */
  readonly #before: Encoded;
  /** The outline of the state, if the row has fields that `parse` leaves out. They are put back at the commit. */
  readonly #unknown: Node | undefined;
  #writes: Writes | undefined;
  #entryValues: Map<string, EntryValues> | undefined;
  #alarm: Date | null;
  #alarmAssigned = false;
  /** Set by `delete()`, with the state at that time and its encoding. */
  #deleted: { readonly state: T; readonly encoded: Encoded | undefined } | undefined;
  #erases = false;
  #closed = false;

  constructor(access: Access, kind: LocalKind<T>, row: Row, cause?: Cause) {
    const { encoding } = kind;
    const stored = row.state ?? encoding.initial();

    this.key = access.object.address.key;
    this.state = access.object.decode(encoding, stored);
    this.#access = access;
    this.#kind = kind;
    this.#encoding = encoding;
    this.#row = row;
    this.#cause = cause;

    this.#before = stored.stable ? stored : encoding.encode(this.state);
    this.#unknown = row.state && encoding.unknownFields(row.state, this.#before);
    // Give the block the outline's copy of the state, whose records can be traced back to their unknown fields.
    if (this.#unknown) this.state = this.#unknown.source as T;
    this.#alarm = row.alarm === null ? null : new Date(row.alarm);
  }

  get alarm(): Date | null {
    return this.#alarm;
  }

  set alarm(time: Date | null) {
    this.#checkOpen();
    if (time !== null) this.checkKept("alarm");
    this.#alarm = time;
    this.#alarmAssigned = true;
  }

  get signal(): AbortSignal {
    return this.#access.signal;
  }

  get due(): Date | null {
    const due = this.#cause?.due;
    return due === undefined ? null : new Date(due);
  }

  now(): Date {
    return new Date(this.#access.object.shard.context.wallClock());
  }

  delete(): void {
    this.#checkOpen();
    this.#deleted ??= { state: this.state, encoded: this.#tryToEncode() };
  }

  erase(): void {
    this.delete();
    this.#erases = true;
  }

  log(name: string): Log<unknown> {
    return new TurnLog(this, name);
  }

  map(name: string): Entries<string, unknown> {
    return new TurnEntries(this, "map", name);
  }

  send(method: Method, key: string, ...args: unknown[]): void {
    this.writes.send(this.#message(method, key, args));
  }

  schedule(when: TimerOptions, method: Method, key: string, ...args: unknown[]): void {
    this.checkKept("timer");
    const at = timerTime(when, this.now().getTime());
    this.writes.send({ ...this.#message(method, key, args), at, name: when.name });
  }

  /** Returns the id of a task that has an output. */
  startTask(task: TaskFunction, when: TimerOptions, args: unknown[]): string | undefined {
    const { kind } = this.#access.object.address;
    if (task.kind.name !== kind) {
      const advice = "send a message to a method that starts it";
      throw invalidField("task", `${task.fullName} is not of this turn's kind "${kind}"; ${advice}`);
    }

    this.checkKept("task");
    const at = taskTime(when, this.now().getTime());
    const send: Send = { ...this.#sendTo(task, this.key, args), task: true, at, name: when.name };
    const keepMs = task.line.keep_output_ms;
    if (keepMs === undefined) {
      this.writes.send(send);
      return undefined;
    }

    const id = newTaskId();
    this.writes.startWithOutput(send, { id, task: task.name, name: when.name, keep_ms: keepMs });
    return id;
  }

  insert(table: Table, row: unknown): void {
    if (!(table instanceof Table)) throw new TypeError("table: expected a Table");
    if (!this.#kind.tables.includes(table.definition)) {
      const { kind } = this.#access.object.address;
      throw invalidField(
        "table",
        `the kind "${kind}" does not list ${table.name}; add this Table to its option inserts`,
      );
    }
    this.writes.insert(table.name, table.definition.encodeRow(row));
  }

  cancel(name: string): void {
    checkKey("name", name);
    this.writes.cancel(name);
  }

  publish(event: unknown): void {
    this.writes.publish(encodeValue("event", event ?? null));
  }

  /** The logs and maps that the block has opened, as `partName` gives them. */
  get openedParts(): Iterable<string> {
    return this.#entryValues?.keys() ?? [];
  }

  /** Whether the block has written entries or rows, sent or published, assigned to the alarm, or called `delete`. */
  get writesBesidesState(): boolean {
    const hasWrites = this.#writes !== undefined && !this.#writes.isEmpty;
    return hasWrites || this.#alarmAssigned || this.#deleted !== undefined;
  }

  get writes(): Writes {
    this.#checkOpen();
    this.#writes ??= new Writes(this.#row.logs);
    return this.#writes;
  }

  get isStored(): boolean {
    return this.#row.state !== undefined;
  }

  checkKept(what: string): void {
    if (this.#deleted && !this.#closed) throw afterDelete(what);
  }

  valuesOf(collection: Collection, name: string): EntryValues {
    const id = partName(collection, name);
    const values = this.#entryValues?.get(id) ?? new EntryValues(this.#encoding.entries(name));
    this.#entryValues ??= new Map();
    this.#entryValues.set(id, values);
    return values;
  }

  checkReadable(): void {
    if (this.#cause?.sharesCommit) throw new TypeError("only an async method can read entries; declare it async");
    this.#checkOpen();
  }

  async read(query: EntriesQuery): Promise<Answers["entries"]> {
    const { object } = this.#access;
    const { stall } = object.shard.context;
    const answer = await object.entries(query);
    while (stall.mustWait()) await stall.decided;
    this.#access.check();
    return answer;
  }

  /**
   * Notes that the block has ended. From now on, a write throws, since it would be lost silently.
   */
  close(): void {
    this.#closed = true;
    Object.freeze(this);
  }

  /** Closes the turn, and returns what it has done. */
  finish(): Effect {
    this.close();
    this.#checkProperties();
    const row = this.#row;
    const { version, stamp } = row;
    let writes = this.#writesWithEffect();

    if (this.#deleted) {
      if (!Object.is(this.state, this.#deleted.state) || this.#differsFrom(this.#deleted.encoded))
        throw afterDelete("state");
      const next = { version, stamp, state: undefined, alarm: null, logs: undefined };
      return { next, writes, changesState: false, alarmAssigned: false, deletes: true, erases: this.#erases };
    }

    const alarm = encodeAlarm(this.#alarm);
    if (this.#alarmAssigned && alarm !== null) this.#kind.onAlarmSet(this.key);

    // An unchanged state is not written, unless the object is new and needs a row.
    const after = this.#encoding.encode(this.state);
    let { state } = row;
    const isCreated = !state && (alarm !== null || this.#encoding.storesInitial || writes?.needsRow);
    const changesState = !isSame(after, this.#before);
    if (isCreated || changesState) {
      state = this.#encoding.rowFor(this.state, after, this.#unknown);
      writes = this.#kind.withDerivedRows(writes, this.key, state, row.logs);
    }

    const next = { version, stamp, state, alarm, logs: writes ? writes.logs : row.logs };
    return { next, writes, changesState, alarmAssigned: this.#alarmAssigned, deletes: false };
  }

  /** An object that has no row before or after the turn needs no commit for its cancels, or for what it has deleted. */
  #writesWithEffect(): Writes | undefined {
    const writes = this.#writes;
    if (!writes || writes.isEmpty) return undefined;

    const isCreated = writes.needsRow && !this.#deleted;
    return this.isStored || isCreated || writes.hasEffectWithoutRow ? writes : undefined;
  }

  /** Refuses an assignment such as `turn.stat = 1`, which plain JavaScript allows. */
  #checkProperties(): void {
    const name = Object.keys(this).find((it) => it !== "key" && it !== "state");
    if (name === undefined) return;
    throw new ObjectError("INVALID_STATE", `${name}: a turn has no such property; only its state is stored`);
  }

  /** Returns nothing for a state that cannot be encoded. Its object can still be deleted. */
  #tryToEncode(): Encoded | undefined {
    try {
      return this.#encoding.encode(this.state);
    } catch (error) {
      if (hasCode(error, "INVALID_STATE")) return undefined;
      throw error;
    }
  }

  /** Whether the state has changed. An encoding that differs each time, as with a nonce, shows no change. */
  #differsFrom(earlier: Encoded | undefined): boolean {
    const last = this.#tryToEncode();
    return !isSame(last, earlier) && isSame(last, this.#tryToEncode());
  }

  #checkOpen(): void {
    if (!this.#closed) return;
    throw new ObjectError("INVALID_STATE", "the turn is over; await its reads, and do not keep it for later");
  }

  #message(method: Method, key: string, args: unknown[]): Send {
    if (!(method instanceof Method)) throw new TypeError("method: expected what kind.method returns");
    return this.#sendTo(method.definition, checkKey("key", key), args);
  }

  #sendTo(receiver: Signature, key: string, args: unknown[]): Send {
    return {
      kind: receiver.kind.name,
      key,
      method: receiver.name,
      args: receiver.encodeArguments(args),
      trace: this.#cause ? this.#cause.traceparent : currentTraceparent(),
      spare: this.#cause?.isMessage || undefined,
    };
  }
}

function afterDelete(what: string): ObjectError {
  const advice = "to begin anew, send a message to this key";
  const message = `${what}: it would be lost, because this turn has called delete(); ${advice}`;
  return new ObjectError("INVALID_STATE", message).withFacts({ field: what });
}

/** A random id from 1 to 2^63 - 1. */
function newTaskId(): string {
  return String(randomBytes(8).readBigUInt64BE() >> 1n || 1n);
}

/** The change that a commit must make to `row`, so that it has `effect`. It may be empty. */
export function changeFor(row: Row, effect: Pick<Effect, "next" | "writes" | "erases">): Change {
  const { next, writes, erases } = effect;
  const change: Change = {};
  if (next.state) {
    if (next.alarm !== row.alarm) change.alarm = next.alarm;
    if (next.state !== row.state) change[next.state.format] = next.state.text;
  } else if (row.state) {
    change.delete = true;
  }
  if (erases) change.erase = true;
  writes?.addTo(change, next.state !== undefined);
  return change;
}
