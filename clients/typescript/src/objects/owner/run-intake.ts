/**
 * Takes local calls and the holder's `run` and `operation` lines, and queues each for the turn of its key.
 *
 * A run is a call or a message, and an operation is an operator's change. The holder's are answered with a `ran` line.
 */

import { noteCaller, unscoped } from "../../core/scope.js";
import { InFlight } from "../../core/waiting.js";
import type { KindDefinition } from "../definitions/definition.js";
import { hasCode, NotRun } from "../errors.js";
import { traceRun } from "../traces.js";
import {
  MIGRATE_METHOD,
  type OperationLine,
  type Refusal,
  type RunLine,
  type Verdict,
  WOULD_MIGRATE_METHOD,
} from "../wire.js";
import { Batch } from "./batch.js";
import type { OwnerContext } from "./context.js";
import { type LocalKind, queueFor } from "./local.js";
import type { LocalCall, RunEnd } from "./local-calls.js";
import { MethodRun, type RunSetup, WITHDRAWN } from "./method-run.js";
import { Operation } from "./operation.js";
import { refusalFor } from "./verdicts.js";

export class RunIntake {
  readonly #context: OwnerContext;
  readonly #kinds = new Map<string, { definition: KindDefinition; kind: LocalKind<unknown> }>();
  /** The unanswered runs and operations of this connection. */
  readonly #open = new InFlight<MethodRun | Operation>();
  /** The unanswered runs of local calls. They outlive a connection. */
  readonly #local = new Map<number, MethodRun>();

  constructor(context: OwnerContext) {
    this.#context = context;
  }

  serve(definition: KindDefinition, kind: LocalKind<unknown>): void {
    this.#kinds.set(definition.name, { definition, kind });
  }

  onRun(line: RunLine): void {
    const run = this.#runOf(line, this.#reply, undefined);
    if (run instanceof MethodRun) {
      this.#open.set(line.run, run);
      void unscoped(() => this.#queue(run));
    } else {
      this.#context.store.tell({ type: "ran", run: line.run, ...run });
    }
  }

  onLocalCall(call: LocalCall, end: (call: LocalCall, end: RunEnd) => void): void {
    const reply: RunSetup["reply"] = (ended, verdict, turn) => {
      this.#local.delete(call.line.run);
      end(call, { verdict, turn, elapsedUs: ended.elapsedUs });
    };

    const run = this.#runOf(call.line, reply, call);
    if (run instanceof MethodRun) {
      this.#local.set(call.line.run, run);
      void unscoped(() => this.#queue(run));
    } else {
      end(call, { verdict: run, turn: "refused", elapsedUs: undefined });
    }
  }

  #runOf(line: RunLine, reply: RunSetup["reply"], local: LocalCall | undefined): MethodRun | Refusal {
    const { definition, kind } = this.#kinds.get(line.kind) ?? {};
    const trace = traceRun(line);
    try {
      const migrates = line.method === MIGRATE_METHOD || line.method === WOULD_MIGRATE_METHOD;
      const method = migrates ? definition?.migration : definition?.methods.get(line.method);
      if (!kind || !method) throw unknownMethod(line, definition);

      return new MethodRun(line, { kind, method, args: method.decodeArguments(line.args), trace, reply, local });
    } catch (error) {
      const refusal = refusalFor(error);
      if (kind) kind.turns.refused++;
      trace?.end(refusal);
      return refusal;
    }
  }

  /** An operation needs no declared kind, because nothing is decoded. */
  onOperation(line: OperationLine): void {
    const operation = new Operation(line, this.#reply);
    this.#open.set(line.run, operation);
    void unscoped(() => this.#operate(operation));
  }

  onWithdraw(run: number): void {
    (this.#local.get(run) ?? this.#open.get(run))?.interrupt(WITHDRAWN);
  }

  /** Refuses the waiting runs. The next connection knows none of this one's runs, so no answer is sent for them. */
  onDisconnected(): void {
    for (const run of this.#open.takeAll().reverse()) run.interrupt(WITHDRAWN);
  }

  readonly #reply = (run: MethodRun | Operation, verdict: Verdict): void => {
    const id = run.line.run;
    if (this.#open.get(id) !== run) return;
    this.#open.take(id);

    // The holder has taken the outcome from the commit, and expects no `ran` line.
    if (run instanceof MethodRun && run.isCommitted) return;
    const elapsedUs = run instanceof MethodRun ? run.elapsedUs : undefined;
    this.#context.store.tell({ type: "ran", run: id, elapsed_us: elapsedUs, ...verdict });
  };

  async #queue(run: MethodRun): Promise<void> {
    const { stall, heartbeat } = this.#context;
    try {
      while (stall.mustWait()) await stall.decided;

      if (run.stage !== "waiting") return;
      const access = run.kind.admitRun(run);
      if (!access) return run.interrupt(notMine(run, "it is not served here"));
      run.access = access;

      if (run.job) await access.waitInBackground(run.job);
      else noteCaller();
      if (!isWaiting(run)) return;

      // Await the turn even if it is free, so that the lines that arrived with this one can join its batch.
      let row = await access.takeTurn();
      // The loop repeats if a shared commit is refused, and the run must run again alone.
      while (isWaiting(run)) {
        while (heartbeat.mustWait()) await heartbeat.answered;
        if (!isWaiting(run)) return;
        if (!run.mayBegin) return run.interrupt(WITHDRAWN);
        access.check();
        await new Batch(access, row).run(run);
        if (isWaiting(run)) row = await access.rowAfterWaiting();
      }
    } catch (error) {
      run.interrupt(refusalWhileWaiting(run, error));
    }
  }

  async #operate(operation: Operation): Promise<void> {
    const { stall, membership } = this.#context;
    const { kind, key, epoch } = operation.line;
    try {
      while (stall.mustWait()) await stall.decided;

      if (!isWaiting(operation)) return;

      const held = membership.admitting(membership.shardOf(key));
      if (held?.offered !== epoch) return operation.interrupt(notMine(operation, "it is not served here"));
      const access = queueFor(this.#context.objectsOf(held).object(kind, key));
      operation.access = access;

      await access.takeTurnWithoutRow();
      while (stall.mustWait()) await stall.decided;
      if (!isWaiting(operation)) return;
      access.check();

      operation.stage = "begun";
      await access.object.operate(operation.line);
      operation.answer();
    } catch (error) {
      if (operation.stage === "begun") operation.answer(refusalFor(error));
      else operation.interrupt(refusalWhileWaiting(operation, error));
    }
  }
}

function refusalWhileWaiting(run: MethodRun | Operation, error: unknown): Refusal {
  return hasCode(error, "TURN_CANCELLED") ? notMine(run, "it is leaving") : refusalFor(error);
}

function isWaiting({ stage }: MethodRun | Operation): boolean {
  return stage === "waiting";
}

function notMine({ line }: MethodRun | Operation, why: string): Refusal {
  return { code: "NOT_MINE", message: `the shard of ${line.kind} ${JSON.stringify(line.key)} has not run it: ${why}` };
}

function unknownMethod({ kind, method }: RunLine, definition: KindDefinition | undefined): NotRun {
  const why = definition
    ? `the owner's kind "${kind}" has no such method`
    : `the owner's kinds do not include "${kind}"`;
  return new NotRun("UNKNOWN_METHOD", `${kind}.${method}: ${why}`);
}
