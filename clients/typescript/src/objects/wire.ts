/** The messages on the second connection to the holder, as "Objects" in docs/internals/holder.md defines them. */

import type { Work } from "../core/watch/code.js";
import type { Failure, Hello, Violation, WireInteger } from "../core/wire.js";

/** The method of the run that stores a migration. */
export const MIGRATE_METHOD = "#migrate";
/** The method of the run that says which of some states a migration would change. */
export const WOULD_MIGRATE_METHOD = "#would_migrate";
/** The code of the rejection that says that an object does not exist. */
export const NOT_FOUND_CODE = "LEASEHOLD_NOT_FOUND";
/** The code of the rejection of a message that would bring a deleted object back. */
export const DELETED_CODE = "LEASEHOLD_DELETED";
/** The code of the rejection that says that a constraint has refused the turn. Its data is a `Violation`. */
export const CONSTRAINT_CODE = "LEASEHOLD_CONSTRAINT";

export interface Address {
  kind: string;
  key: string;
  epoch: WireInteger;
}

/** An object that the holder reaches through its owner. */
export interface Target {
  kind: string;
  key: string;
  timeout_ms: number;
  /**
   * The number of the attempt that asks, if a task does. The holder then counts the called method's time towards that
   * attempt, and does not count the attempt's error as a try if this request finds the database unavailable.
   */
  attempt?: number;
}

/** A state has one of these two fields: `json` with JSON text, or `bytes` with Base64. */
export interface WireState {
  json?: string;
  bytes?: string;
}

export type Collection = "log" | "map";
/** A number in a log, or a key in a map. */
export type Position = number | string;
/** JSON text, or `null` for an entry that is deleted. */
export type EntryChange = [Position, string | null];

/** The changes of one log or map. It has either the field `log` or `map`, with the name. */
export interface EntryChanges extends Partial<Record<Collection, string>> {
  last?: number;
  changes: EntryChange[];
}

/** A selection of entries. It has either the field `log` or `map`, and either `only` or a `limit`. */
export interface Range extends Partial<Record<Collection, string>> {
  only?: Position;
  after?: Position;
  before?: Position;
  reverse?: true;
  limit?: number;
}

export interface EntriesQuery extends Range {
  changes?: EntryChange[];
  keys_only?: true;
}

/** A message, a timer or a task that a commit stores. */
export interface Send {
  kind: string;
  key: string;
  method: string;
  args: string;
  at?: number;
  name?: string;
  trace?: string;
  /** Set if a message or a timer began the turn. The holder then allows a longer backlog. */
  spare?: true;
  /** Set if this starts a task. `method` is then the task's name. */
  task?: true;
  /** The id of a task that has an output. The holder chooses the ids of other tasks. */
  id?: string;
}

/** The output of a task that a commit starts. */
export interface NewOutput {
  id: string;
  /** The name of the task's definition. */
  task: string;
  name?: string;
  keep_ms: number;
}

/** The rows that one turn has derived and inserted: JSON text with an array of rows, by the name of the table. */
export type RowsStep = Record<string, string>;

export interface Change extends WireState {
  alarm?: number | null;
  delete?: true;
  erase?: true;
  idempotency_key?: string;
  request_line?: string;
  result?: string;
  entries?: EntryChanges[];
  sends?: Send[];
  cancels?: string[];
  outputs?: NewOutput[];
  rows?: RowsStep[];
  runs?: Completed[];
}

/** A run whose outcome a commit stores. */
export type Completed = { run: number; outcome: string; elapsed_us?: number } | LocalCallFields;

export interface LocalCallFields {
  call: number;
  method: string;
  timeout_ms: number;
  /** The time since the call was made. */
  age_us: number;
  outcome: string;
  elapsed_us?: number;
}

/** Identifies a call in all its attempts. Only the holder reads it. */
export type CallId = object;

/** How the first attempt of a local call has ended. */
export type Tried = { age_us: number; elapsed_us?: number; id?: CallId } & Verdict;

/** The commit of a local call has an unknown outcome. The call may be repeated under `id`. */
export interface Unsettled {
  type: "unsettled";
  call: number;
  id: CallId;
}

/** `document` is set if the objects of the kind are documents. */
type MaybeDocument = Address & { document?: boolean };
export type Commit = { type: "commit"; version: WireInteger; base?: string } & MaybeDocument & Change;
/** Database work for an object of this executor. */
export type LocalQuestion =
  | Commit
  | (MaybeDocument & ({ type: "load" } | { type: "operate"; run: number }))
  | ResultQuestion
  | (Address & { type: "entries" } & EntriesQuery);

export interface ResultQuestion extends Address {
  type: "result";
  idempotency_key: string;
  /** The method and the path of the HTTP request that the key belongs to. */
  request_line?: string;
}

export interface Call extends Target {
  type: "call";
  method: string;
  args: string;
  idempotency_key?: string;
  /** Set if the caller holds a shard itself, so that a leaving shard still admits the call. */
  holds?: true;
  /** Set if an alarm or a task calls, so that no hold applies. */
  background?: true;
  trace?: string;
  tried?: Tried;
}

export type Read = Target & { type: "read"; seen?: string; cached?: true };
type Following = Target & { type: "follow"; cursor?: string; last?: number; wait?: boolean };
export type FollowLog = Following & { log: string };
export type FollowOutput = Following & { task: string; output: { id: string } | { name: string } };
export type Follow = FollowLog | FollowOutput;
export type FollowedEntry = [cursor: string, number: number, text: string];
export type Reading = Read | Follow | (Target & Range & { type: "page" });
export type Serve = { type: "serve"; proof: string; body: string };
export type Keys = Omit<Target, "key"> & { type: "keys"; after?: string; limit: number };
export type AttemptCall = { type: "attempt_call"; attempt: number; method: string; args: string; trace?: string };
/**
 * Items of a task's output. The holder answers only if the line has a `line` number. It then answers once its buffer
 * has room.
 */
export type Emit = { type: "emit"; attempt: number; items: string[] };
export type Question = LocalQuestion | Call | Reading | Serve | Keys | AttemptCall | Emit;

export interface TaskLine {
  type: "task";
  kind: string;
  task: string;
  tries: number;
  timeout_ms: number;
  limit: number;
  then?: string;
  on_failure?: string;
  /** It is set if the task has an output. */
  keep_output_ms?: number;
}

/** A table with a `key` is derived. */
export type TableDeclaration = { name: string; columns: string[]; key?: string; version?: number };
export type TablesLine = { type: "tables"; kind: string; tables: TableDeclaration[] };

/** Asks for the rows that a derived table should have for some stored states. */
export interface DeriveLine {
  type: "derive";
  run: number;
  kind: string;
  table: string;
  objects: ({ key: string } & WireState)[];
}
export type DerivedResult = { rows: string } | { error: string };
export type Derived = { type: "derived"; run: number; results: DerivedResult[] };

/** What a failed task, message or alarm adds to its error. */
export interface Evidence {
  /** From the outermost to the root cause. */
  causes?: string[];
  traceback?: string;
}
export type WireError = { name: string; message: string } & Evidence;

export type Rejection = { code: string; message: string; data?: unknown };
/** What the text of an outcome holds. */
export type Outcome = { result: unknown } | { rejected: Rejection } | { error: WireError };
export type Refusal = { code: string; message: string; violation?: Violation };
export type Verdict = { outcome: string } | Refusal;

/** The milliseconds that attempts and runs have used since the last such line, by their numbers. */
export type TimeUsed = { type: "time_used" } & Record<"attempt_ms" | "run_ms", [number: number, ms: number][]>;

/** A line that gets no answer. */
export type Notice =
  | { type: "alarms"; kind: string; max: number }
  | ({ type: "alarm_done" } & AlarmOutcome & Address)
  | { type: "cache_dropped"; drop: number }
  | ({ type: "ran"; run: number; elapsed_us?: number } & Verdict)
  | { type: "called"; kind: string; key: string; method: string; timeout_ms: number; tried: Tried }
  | ({ type: "peeked"; run: number } & WireState)
  | TaskLine
  | TimeUsed
  | ({ type: "attempt_done"; attempt: number; lost_slots?: true } & Verdict)
  | { type: "abandon"; request: number }
  | { type: "long_turns"; turns: LongTurn[] }
  | { type: "figures"; ends?: StepEnds[]; live?: LiveChange[]; live_kinds?: string[] };
/** How the blocks of a kind, or one step of its live objects, have ended. */
export interface StepEnds {
  kind: string;
  step: string;
  succeeded: number;
  rejected: number;
  failed: number;
  errors: StepError[];
}
export type StepError = { key: string; error: string } & Evidence;
/** What a live object has now. */
export interface LiveChange {
  kind: string;
  key: string;
  instances: number;
  connections: number;
  /** The latest end since the last report. */
  ended?: InstanceEnd;
}
export interface InstanceEnd {
  cause: "idle" | "moved" | "deleted" | "stale" | "refused" | "failed";
  /** With `failed`: the step, and the type and text of its error. */
  step?: string;
  error?: string;
}
export interface LongTurn extends Address {
  ms: number;
  waiting: number;
  /** The method that runs. It is absent for a block of `open`. */
  method?: string;
}
export interface AlarmOutcome extends Evidence {
  /** Whether the callback ran to its end. */
  finished: boolean;
  /** The alarm must be repeated after a pause. */
  failed?: true;
  /** With `failed`: the type and text of what was thrown. */
  error?: string;
}
/** A line that gets no answer, and has no number. */
export type Unnumbered = Emit | TablesLine | Derived;
export type Outgoing = ((Question | Notice) & { line: number }) | (Unnumbered & { line?: undefined });

export interface Answers {
  load: {
    type: "object";
    to: number;
    version: WireInteger;
    stamp?: string;
    alarm?: number;
    logs?: Record<string, number>;
    /** Whether the object is a document that was deleted. Only a `load` with `document` is told. */
    deleted?: boolean;
  } & WireState;
  operate: Answers["load"] & {
    /** Whether an import has replaced the object. */
    replaced?: boolean;
  };
  result: { type: "result"; to: number; result?: string };
  commit: { type: "committed"; to: number; version: WireInteger; stamp?: string };
  entries: { type: "entries"; to: number; entries: EntryChange[] };
  call: { type: "outcome"; to: number; outcome: string; too_large?: boolean };
  attempt_call: Answers["call"];
  emit: { type: "emitted"; to: number };
  keys: { type: "keys"; to: number; keys: string[] };
  read: { type: "state"; to: number; tag: string } & WireState;
  page: Answers["entries"];
  follow: { type: "appended"; to: number; cursor: string; entries: FollowedEntry[] };
  serve: { type: "served"; to: number; status: number; body: string };
}

export interface RunLine extends Address {
  type: "run";
  run: number;
  method: string;
  args: string;
  /** Whether the outcome must be committed even if nothing changed, as it must for an idempotency key. */
  keep?: boolean;
  message?: boolean;
  /** Whether the message and its successors were stored before their receiver was deleted. */
  precedes_deletion?: boolean;
  due?: number;
  /** The deadline of a call, in Unix milliseconds. */
  begin_by?: number;
  holds?: boolean;
  /** Whether an alarm or a task has made this call. */
  background?: boolean;
  /** Whether a task has made this call, so that its time must be measured. */
  timed?: boolean;
  trace?: string;
  /** The next messages from the same sender to this object, which may share this one's commit. */
  successors?: { method: string; args: string; trace?: string }[];
}

export interface AttemptLine {
  type: "attempt";
  /** The attempt's number on this connection. */
  attempt: number;
  kind: string;
  key: string;
  task: string;
  args: string;
  id: string;
  name?: string | null;
  /** The attempt's number among the attempts of its task. */
  count: number;
  trace?: string;
}

export type StopAttempt = { type: "stop_attempt"; attempt: number; why: "replaced" | "timeout" | "given_back" };
export type Answer = Answers[keyof Answers];
export type OperationLine = { type: "operation"; run: number; deletes?: boolean } & Address;
export type PeekLine = { type: "peek"; run: number } & Address;
export type DueAlarm = { type: "alarm"; alarm: number } & Address;
export type DropCache = { type: "drop_cache"; drop: number };
export type HeldWork = { kind: string; key: string; work: Work };
export type Incoming =
  | Hello
  | Answer
  | DueAlarm
  | DropCache
  | RunLine
  | OperationLine
  | PeekLine
  | DeriveLine
  | AttemptLine
  | StopAttempt
  | { type: "held"; work: HeldWork[] }
  | { type: "withdraw"; run: number }
  | Unsettled
  | Failure;
