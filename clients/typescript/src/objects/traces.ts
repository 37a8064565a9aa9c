/**
 * Makes spans for calls, runs and attempts, if the application has registered OpenTelemetry.
 *
 * All copies of `@opentelemetry/api` 1.x share their providers through one global. This module reads that global, so it
 * needs no import, and works in a bundle. The interfaces below are the parts of that API that it uses.
 */

import type { AttemptLine, RunLine, Verdict } from "./wire.js";

const API = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");
const KINDS = { server: 1, client: 2, consumer: 4 };
const STATUS_ERROR = 2;
const TRACEPARENT = /^00-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})$/;

interface Context {
  getValue(key: symbol): unknown;
  setValue(key: symbol, value: unknown): Context;
  deleteValue(key: symbol): Context;
}

interface Parent {
  spanContext(): { traceId: string; spanId: string; traceFlags: number; isRemote?: boolean };
}

interface Span extends Parent {
  setStatus(status: { code: number; message: string }): unknown;
  recordException(error: Error): unknown;
  end(): void;
}

interface Tracer {
  startSpan(name: string, options: { kind?: number; attributes?: object }, context: Context): Span;
}

interface Api {
  readonly trace?: { getTracer(name: string): Tracer };
  readonly context?: { active(): Context; with<T>(context: Context, work: () => T): T };
}

interface Target {
  readonly kind: string;
  readonly key: string;
  readonly method: string;
}

function api(): Api | undefined {
  return (globalThis as { [API]?: Api })[API];
}

/** The `traceparent` of the active span. The messages of a turn that `open` began carry it. */
export function currentTraceparent(): string | undefined {
  const span = api()?.context?.active().getValue(SPAN) as Parent | undefined;
  return span && traceparentOf(span);
}

/** Runs `call` within a span, and gives it that span's `traceparent`. */
export function traceCall<T>(target: Target, call: (traceparent?: string) => Promise<T>): Promise<T> {
  const tracer = api()?.trace?.getTracer("leasehold");
  if (!tracer) return call();

  const span = start(tracer, "call", target, KINDS.client, api()?.context?.active() ?? ROOT);
  return call(traceparentOf(span))
    .catch((error: Error) => {
      span.setStatus({ code: STATUS_ERROR, message: error.message });
      throw error;
    })
    .finally(() => span.end());
}

export function traceRun(line: RunLine): RunTrace | undefined {
  const tracer = api()?.trace?.getTracer("leasehold");
  if (!tracer) return undefined;
  const span = start(tracer, "run", line, line.message ? KINDS.consumer : KINDS.server, remoteContext(line.trace));
  const trace = new RunTrace(tracer, span, "method");
  trace.step("wait");
  return trace;
}

export function traceAttempt({ kind, key, task, count, trace }: AttemptLine): RunTrace | undefined {
  const tracer = api()?.trace?.getTracer("leasehold");
  if (!tracer) return undefined;

  const attributes = {
    "leasehold.kind": kind,
    "leasehold.key": key,
    "leasehold.task": task,
    "leasehold.attempt": count,
  };
  const span = tracer.startSpan(`task ${kind}.${task}`, { kind: KINDS.consumer, attributes }, remoteContext(trace));
  return new RunTrace(tracer, span, "task");
}

/** The span of a run and those of its steps, or the span of an attempt. */
export class RunTrace {
  readonly #tracer: Tracer;
  readonly #span: Span;
  readonly #context: Context;
  readonly #what: string;
  #step: Span | undefined;

  constructor(tracer: Tracer, span: Span, what: "method" | "task") {
    this.#tracer = tracer;
    this.#span = span;
    this.#context = ROOT.setValue(SPAN, span);
    this.#what = what;
  }

  /** The `traceparent` of the present step. */
  get traceparent(): string | undefined {
    return traceparentOf(this.#step ?? this.#span);
  }

  step(name: "wait" | "load" | "method" | "commit"): void {
    this.#step?.end();
    this.#step = this.#tracer.startSpan(name, {}, this.#context);
  }

  /** Makes the present step the parent of the spans that `work` starts. */
  within<T>(work: () => T): T {
    const manager = api()?.context;
    return manager ? manager.with(ROOT.setValue(SPAN, this.#step ?? this.#span), work) : work();
  }

  end(verdict: Verdict, failure?: { error: unknown }): void {
    const error = failure?.error;
    if (error instanceof Error) this.#span.recordException(error);
    if ("code" in verdict) this.#span.setStatus({ code: STATUS_ERROR, message: verdict.message });
    else if (failure) this.#span.setStatus({ code: STATUS_ERROR, message: `the ${this.#what} failed` });
    this.#step?.end();
    this.#span.end();
  }
}

function start(tracer: Tracer, verb: string, { kind, key, method }: Target, spanKind: number, parent: Context): Span {
  const attributes = { "leasehold.kind": kind, "leasehold.key": key, "leasehold.method": method };
  return tracer.startSpan(`${verb} ${kind}.${method}`, { kind: spanKind, attributes }, parent);
}

function traceparentOf(span: Parent): string | undefined {
  const { traceId, spanId, traceFlags } = span.spanContext();
  if (/^0*$/.test(traceId)) return undefined;
  return `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, "0")}`;
}

function remoteContext(traceparent = ""): Context {
  const [, traceId, spanId, flags] = TRACEPARENT.exec(traceparent) ?? [];
  if (!traceId || !spanId || !flags) return ROOT;
  const spanContext = { traceId, spanId, traceFlags: Number.parseInt(flags, 16), isRemote: true };
  return ROOT.setValue(SPAN, { spanContext: () => spanContext } satisfies Parent);
}

function contextOf(values: ReadonlyMap<symbol, unknown>): Context {
  return {
    getValue: (key) => values.get(key),
    setValue: (key, value) => contextOf(new Map(values).set(key, value)),
    deleteValue: (key) => contextOf(new Map(values).set(key, undefined)),
  };
}

/** The empty context. Runs start from it, so that they join their caller's trace and not whatever is active here. */
const ROOT = contextOf(new Map());
