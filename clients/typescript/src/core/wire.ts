/**
 * The messages between an executor and its holder, as docs/internals/holder.md defines them, and their encoding.
 *
 * Epochs may exceed 2^53, so a long integer is never parsed as a `number`.
 */

import { replaceLongIntegers } from "./long-integers.js";
import { ShardNumbers } from "./shard-numbers.js";

export const VERSION = 1;
export const MAX_LINE_BYTES = 8 * 1024 * 1024;
export const MAX_U32 = 2 ** 32 - 1;

/** An integer from the holder. It is a string if it has more digits than a `number` is sure to keep. */
export type WireInteger = number | string;
type ByShard<T> = Record<number, T>;

export interface Hello {
  type: "hello";
  holder: string;
  grace_ms: number;
  /** A holder of 0.1.7 does not name its release. */
  release?: string;
  features?: string[];
  /** Whether the holder has made the file in which it reads what this process runs. */
  running_file?: boolean;
}

export interface Answer {
  type: "shards";
  answer: number;
  to: number;
  valid_ms: number;
  shard_count?: number;
  member?: string;
  writer?: string;
  own?: ByShard<WireInteger>;
  leaving?: ByShard<number>;
  why?: ByShard<string>;
  resumed?: number[];
  prepare?: number[];
  lost_reservations?: number[];
  ready?: boolean;
  settled?: boolean;
  left?: boolean;
  /** The number of the holder's latest `drop_cache`. */
  drop?: number;
  proof_keys?: string[];
}

export interface Failure {
  type: "error";
  to?: number;
  code: string;
  message: string;
  retry_after_ms?: number;
  too_large?: boolean;
  held?: boolean;
  field?: string;
  violation?: Violation;
}

/** The constraint that has refused a commit. */
export interface Violation {
  table: string;
  constraint: string;
  sort: "unique" | "foreign_key" | "check" | "not_null" | "exclusion";
}

export interface Location {
  type: "location";
  to: number;
  reason: string;
  message: string;
  owner?: { id?: string; name: string; address: string; epoch: WireInteger; tunnelled?: boolean };
  revision?: WireInteger;
  parked?: boolean;
}

export type Reply =
  Location | { type: "reserved"; to: number; slots?: boolean } | { type: "metrics"; to: number; text: string };

export type Incoming = Hello | Answer | Failure | Reply;

/** The part of a claim that is about shards. */
export interface Holdings {
  have: ShardNumbers;
  loading: number[];
  refuse: ByShard<{ epoch: bigint; why: string }>;
  fenced: ByShard<bigint>;
  prepared: number[];
  prepare_failed: ByShard<string>;
  calls: ShardNumbers;
  load: ShardNumbers;
  failed_writes: number;
}

export interface Claim extends Holdings {
  type: "claim";
  seen: number;
  reservations: number[];
  kinds?: readonly string[];
  metrics?: string;
  unfit?: string;
  leave?: true;
  resume?: true;
}

export type Request =
  | { type: "locate"; shard: number }
  | { type: "reserve"; quota: string; amount: number; wait_ms?: number; task?: true }
  | { type: "settle"; reservation: number; used?: number }
  | { type: "metrics" };

export type Outgoing = (Claim | Request) & { line: number };

export function decode<Line = Incoming>(line: string): Line {
  const message = JSON.parse(replaceLongIntegers(line, (digits) => `"${digits}"`));
  if (typeof message?.type !== "string") throw new SyntaxError("the line has no type");
  return message;
}

/** A value that is encoded already. */
export class JsonText {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }
}

/** Like `JSON.stringify`, with a `bigint` as a number, and without the lone surrogates that UTF-8 cannot carry. */
export function encode(value: unknown): string {
  if (value instanceof ShardNumbers) return value.encode();
  if (value instanceof JsonText) return value.text;
  if (typeof value === "bigint") return value.toString();
  if (typeof value === "string") return JSON.stringify(value.toWellFormed());
  if (typeof value !== "object" || value === null || Array.isArray(value)) return JSON.stringify(value);
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return `{${fields.map(([name, field]) => `"${name}":${encode(field)}`).join(",")}}`;
}
