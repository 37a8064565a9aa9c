/** The requests and responses of `shard-executor testkit`. hold/src/testkit/protocol.rs describes each field. */

import type { JsonText } from "../core/wire.js";

/** A message or a timer that its receiver has rejected. */
export interface KeptMessage {
  /** The receiver's kind. */
  readonly kind: string;
  /** The receiver's key. */
  readonly key: string;
  /** The method's name. */
  readonly method: string;
  /** The rejection's code. It is `LEASEHOLD_DELETED` if the receiver was deleted after the message was sent. */
  readonly code: string;
  /** The rejection's text. */
  readonly reason: string;
}

export type Stage = "loading" | "serving" | "leaving" | "released" | "lost";

export type Command =
  | { type: "connect" | "kept" | "failure" }
  | { type: "shard"; shard: number; epoch: bigint; stage: Stage }
  | { type: "step"; until_ms: number | undefined; wait_for_tasks: boolean; paused: number[] }
  | { type: "fail_next_commit"; stored: boolean }
  | { type: "interrupt"; kind: string; key: string }
  | { type: "sql"; sql: string; parameters?: JsonText }
  | { type: "health"; health: "well" | "slow" | "away" };

export interface ClusterOptions {
  release: string | undefined;
  shard_count: number;
  grace_ms: number;
  exact_time: boolean;
}

export interface Request {
  cluster: number;
  open?: ClusterOptions;
  uptime_ms: number;
  lines?: string;
  command?: Command;
}

export interface Response {
  error?: string;
  lines: string;
  now_ms: number;
  next_uptime_ms: number;
  released?: number[];
  logs?: string[];
  busy?: string;
  moved_ms?: number;
  failure?: string;
  interrupted?: number;
  kept?: KeptMessage[];
  rows?: Record<string, SqlCell>[];
}

/** The holder writes every integer as a number. `keepLongIntegers` turns a long one into `digits`. */
export type SqlCell = null | number | string | { bytes: string } | { digits: string };
