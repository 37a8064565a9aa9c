/**
 * Tells the holder which tables the kinds have, and answers its `derive` lines.
 *
 * With those lines the holder asks for the rows of stored states, in order to fill or check a table. The states come
 * with the line, so the answer needs no turn and no cache. It is background work, which the scheduler paces.
 */

import { LeaseholdError, readable } from "../../core/errors.js";
import { unscoped } from "../../core/scope.js";
import type { Code } from "../../core/watch/code.js";
import type { Hello } from "../../core/wire.js";
import type { DerivedTable } from "../definitions/table-definition.js";
import { stateIn } from "../values/encoding.js";
import type { DerivedResult, DeriveLine, TablesLine } from "../wire.js";
import type { OwnerContext } from "./context.js";
import { summaryOf } from "./evidence.js";
import type { LocalKind } from "./local.js";

/** One job takes no further object after this long. */
const JOB_MS = 5;
/** An answer takes no further object once its rows have more bytes than this. The holder then asks for the rest. */
const MAX_ANSWER_BYTES = 4 * 1024 * 1024;

export class Tables {
  readonly #context: OwnerContext;
  /** The kinds that have tables. */
  readonly #kinds = new Map<string, { kind: LocalKind<unknown>; line: TablesLine }>();
  /** The unanswered `derive` lines of this connection. The holder limits their number. */
  readonly #open = new Set<DeriveLine>();
  #holderLacksTables = false;

  constructor(context: OwnerContext) {
    this.#context = context;
  }

  /** Throws if the holder that has greeted cannot serve the kinds that have tables. */
  checkGreeting({ features }: Hello): void {
    this.#holderLacksTables = !features?.includes("tables");
    for (const { line } of this.#kinds.values()) this.checkSupport(line);
  }

  /** Throws if the holder is too old for these tables. It would ignore their rows, and still confirm each commit. */
  checkSupport(line: TablesLine | undefined): void {
    if (!line || !this.#holderLacksTables) return;
    const message = `the kind "${line.kind}" has tables, and the holder is too old for them; upgrade shard-executor`;
    throw new LeaseholdError("UNSUPPORTED_VERSION", message);
  }

  serve(kind: LocalKind<unknown>): void {
    const { line } = kind.tables;
    if (!line) return;
    this.#kinds.set(line.kind, { kind, line });
    this.#context.store.tellUnnumbered(line);
  }

  onConnected(): void {
    for (const { line } of this.#kinds.values()) this.#context.store.tellUnnumbered(line);
  }

  /** The next connection knows none of this one's lines, so they get no answer. */
  onDisconnected(): void {
    this.#open.clear();
  }

  onDerive(line: DeriveLine): void {
    this.#open.add(line);
    void unscoped(() => this.#answer(line));
  }

  async #answer(line: DeriveLine): Promise<void> {
    const results = await this.#resultsFor(line);
    if (this.#open.delete(line)) this.#context.store.tellUnnumbered({ type: "derived", run: line.run, results });
  }

  async #resultsFor(line: DeriveLine): Promise<DerivedResult[]> {
    const { scheduler, heartbeat } = this.#context;
    const kind = this.#kinds.get(line.kind)?.kind;
    const table = kind?.tables.derived.find(({ name }) => name === line.table);
    if (!kind || !table) {
      return line.objects.map(() => ({ error: `the owner's kind "${line.kind}" derives no table ${line.table}` }));
    }

    const derivation = new Derivation(kind, table, line);
    while (!derivation.isDone && this.#open.has(line)) {
      const job = scheduler.job(`table ${line.table} of ${line.kind}`);
      await job.admission();
      while (heartbeat.mustWait()) await heartbeat.answered;
      if (this.#open.has(line)) job.run(false, () => derivation.goOn(performance.now() + JOB_MS));
      job.end();
    }
    return derivation.results;
  }
}

/** The answer to one `derive` line, as far as it has come. */
class Derivation {
  readonly results: DerivedResult[] = [];
  readonly #kind: LocalKind<unknown>;
  readonly #table: DerivedTable;
  readonly #line: DeriveLine;
  #bytes = 0;

  constructor(kind: LocalKind<unknown>, table: DerivedTable, line: DeriveLine) {
    this.#kind = kind;
    this.#table = table;
    this.#line = line;
  }

  get isDone(): boolean {
    return this.results.length === this.#line.objects.length || this.#bytes > MAX_ANSWER_BYTES;
  }

  /** Adds the results of the next objects: of one at least, and of more until the time is past `until`. */
  goOn(until: number): void {
    for (const object of this.#line.objects.slice(this.results.length)) {
      this.results.push(this.#resultFor(object));
      if (this.isDone || performance.now() >= until) return;
    }
  }

  #resultFor(object: DeriveLine["objects"][number]): DerivedResult {
    const { context, encoding } = this.#kind;
    const { key } = object;
    // A function that stops the process is struck and held like a method. The fill then skips that key.
    const code: Code = { kind: this.#line.kind, key, name: this.#table.name, role: "method" };
    try {
      const rows = context.watch.run(code, () => this.#table.rowsText(key, encoding.decode(stateIn(object))));
      this.#bytes += Buffer.byteLength(rows);
      return { rows };
    } catch (error) {
      return { error: summaryOf(readable(error)) };
    }
  }
}
