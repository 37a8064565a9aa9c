/** The testkit's rows and results, in memory. */

import type { Commit, Keys, WireState } from "../objects/wire.js";
import { compare, TestEntries } from "./entries.js";
import { TestOutputs } from "./outputs.js";

const KEEP_RESULTS_MS = 86_400_000;
const FIRST_PAUSE_MS = 1000;
const MAX_PAUSE_MS = 300_000;

export interface Name {
  readonly kind: string;
  readonly key: string;
}

/** The next retry of a failed alarm, message or task: its time, and the pause that precedes it. */
export interface Retry {
  readonly at: number;
  readonly pauseMs: number;
}

export interface Row extends Name {
  /**
   * A number that is new each time an object is created. It distinguishes this object from a deleted one with the same
   * key.
   */
  readonly life: number;
  readonly entries: TestEntries;
  readonly outputs: TestOutputs;
  version: number;
  state: WireState;
  alarm?: number;
}

export class TestDatabase {
  /** Unix milliseconds. Only `advance` moves it. */
  now = Date.now();
  readonly #rows = new Map<string, Row>();
  readonly #results = new Map<string, { result: string | undefined; request?: string; until: number }>();
  readonly #deletedDocuments = new Set<string>();
  #lives = 0;

  keys({ kind, after = "", limit }: Keys): string[] {
    const keys = [...this.#rows.values()].flatMap((row) =>
      row.kind === kind && compare(row.key, after) > 0 ? row.key : [],
    );
    return keys.sort(compare).slice(0, limit);
  }

  row(name: Name): Row | undefined {
    return this.#rows.get(idOf(name));
  }

  isDeletedDocument(name: Name): boolean {
    return this.#deletedDocuments.has(idOf(name));
  }

  result(id: string): string | undefined {
    const stored = this.#results.get(id);
    return stored && stored.until > this.now ? stored.result : undefined;
  }

  /** What the result under `id` belongs to: a call's arguments, or a block's HTTP method and path. */
  requestOf(id: string): string | undefined {
    return this.#results.get(id)?.request;
  }

  keep(id: string, result: string | undefined, request?: string): void {
    this.#results.set(id, { result, request, until: this.now + KEEP_RESULTS_MS });
  }

  retryAfter(last: Retry | undefined): Retry {
    const pauseMs = last ? Math.min(last.pauseMs * 2, MAX_PAUSE_MS) : FIRST_PAUSE_MS;
    return { at: this.now + pauseMs, pauseMs };
  }

  /** Applies a commit, and returns the row's new version. */
  apply(line: Commit): number {
    const { json, bytes, alarm, entries, idempotency_key, result } = line;
    if (idempotency_key) this.keep(idOf(line, idempotency_key), result, line.request_line);
    if (line.delete) this.#rows.delete(idOf(line));
    if (line.delete && line.document) this.#deletedDocuments.add(idOf(line));

    const row = this.row(line) ?? this.#newRow(line);
    if (json !== undefined || bytes !== undefined) row.state = { json, bytes };
    else if (alarm === undefined && !entries && !line.outputs) return row.version;
    if (alarm !== undefined) row.alarm = alarm ?? undefined;
    for (const change of entries ?? []) row.entries.apply(change);

    this.#rows.set(idOf(line), row);
    this.#deletedDocuments.delete(idOf(line));
    return ++row.version;
  }

  #newRow({ kind, key }: Name): Row {
    const life = ++this.#lives;
    return { kind, key, life, entries: new TestEntries(), outputs: new TestOutputs(), version: 0, state: {} };
  }
}

export function idOf({ kind, key }: Name, ...more: string[]): string {
  return [kind, key, ...more].join("\0");
}
