/**
 * Spans for calls and runs, if the application has registered OpenTelemetry (M12). All copies of `@opentelemetry/api`
 * 1.x share their providers through one global, so this needs no import, and works in a bundle.
 */

import type { RunLine, Verdict } from "./wire.js";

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

/** For the messages of a turn that `open` began. */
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
  return tracer && new RunTrace(tracer, line);
}

/** The span of a run, and those of its steps. */
export class RunTrace {
  readonly #tracer: Tracer;
  readonly #span: Span;
  readonly #context: Context;
  #step: Span;

  constructor(tracer: Tracer, line: RunLine) {
    const parent = remoteContext(line.trace);
    this.#tracer = tracer;
    this.#span = start(tracer, "run", line, line.message ? KINDS.consumer : KINDS.server, parent);
    this.#context = parent.setValue(SPAN, this.#span);
    this.#step = tracer.startSpan("wait", {}, this.#context);
  }

  /** That of the present step. */
  get traceparent(): string | undefined {
    return traceparentOf(this.#step);
  }

  step(name: "wait" | "load" | "method" | "commit"): void {
    this.#step.end();
    this.#step = this.#tracer.startSpan(name, {}, this.#context);
  }

  /** Makes the present step the parent of the spans that `work` starts. */
  within<T>(work: () => T): T {
    const manager = api()?.context;
    return manager ? manager.with(this.#context.setValue(SPAN, this.#step), work) : work();
  }

  end(verdict: Verdict, failure?: { error: unknown }): void {
    const error = failure?.error;
    if (error instanceof Error) this.#span.recordException(error);
    if ("code" in verdict) this.#span.setStatus({ code: STATUS_ERROR, message: verdict.message });
    else if (failure) this.#span.setStatus({ code: STATUS_ERROR, message: "the method failed" });
    this.#step.end();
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

/** A run belongs to its caller's trace, and not to whatever happens to be active when its line is read. */
const ROOT = contextOf(new Map());
