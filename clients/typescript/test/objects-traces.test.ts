import assert from "node:assert/strict";
import { test } from "node:test";
import { context, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { BasicTracerProvider, InMemorySpanExporter, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-base";
import { chat } from "./chat.js";

const exporter = new InMemorySpanExporter();
trace.setGlobalTracerProvider(new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }));
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
const tracer = trace.getTracer("test");

/** Runs `work` in the span `request`, and returns each span with the names of its ancestors. */
async function spansOf(work: () => Promise<unknown>) {
  exporter.reset();
  await tracer.startActiveSpan("request", (span) => work().finally(() => span.end()));
  const spans = exporter.getFinishedSpans();
  const pathOf = (id: string | undefined): string[] => {
    const span = spans.find((span) => span.spanContext().spanId === id);
    return span ? [...pathOf(span.parentSpanContext?.spanId), span.name] : [];
  };
  return new Map(spans.map((span) => [pathOf(span.spanContext().spanId).join(" > "), span]));
}

test("M12: one trace shows the call, the wait, the load, the method, the commit and the message", async () => {
  const { say, cluster } = await chat();
  const spans = await spansOf(() => say.call("lobby", "ann", "hi").then(() => cluster.deliver()));
  const call = "request > call room.say";
  const run = `${call} > run room.say`;
  const message = `${run} > method > run user.award`;
  const steps = [run, message].flatMap((at) => ["wait", "load", "method", "commit"].map((step) => `${at} > ${step}`));
  assert.deepEqual([...spans.keys()].sort(), ["request", call, run, message, ...steps].sort());
  const kinds = [call, run, message].map((path) => spans.get(path)?.kind);
  assert.deepEqual(kinds, [SpanKind.CLIENT, SpanKind.SERVER, SpanKind.CONSUMER]);
  const attributes = { "leasehold.kind": "user", "leasehold.key": "ann", "leasehold.method": "award" };
  assert.deepEqual(spans.get(message)?.attributes, attributes);
});

test("M12: a method's own spans and a message from open join the trace, and a failure is marked", async () => {
  const { rooms, award, cluster } = await chat();
  const fail = rooms.method("fail", async () => {
    await null;
    tracer.startSpan("own").end();
    throw new Error("it failed");
  });
  const spans = await spansOf(async () => {
    await assert.rejects(fail.call("a"));
    await rooms.open("a", (room) => room.send(award, "ann", 1));
    await cluster.deliver();
  });
  const run = "request > call room.fail > run room.fail";
  assert.deepEqual([spans.has(`${run} > method > own`), spans.has("request > run user.award")], [true, true]);
  for (const path of [run, "request > call room.fail"])
    assert.equal(spans.get(path)?.status.code, SpanStatusCode.ERROR);
});

test("J8: each attempt continues its turn's trace, with its own spans and its calls", async () => {
  const { rooms, say, cluster } = await chat();
  const think = rooms.task("think", async (task) => {
    if (!task.mayHaveBegun) throw new Error("it failed");
    await task.call(say, "ann", "hi");
    tracer.startSpan("own").end();
  });
  const ask = rooms.method("ask", (room) => think.start(room));
  const spans = await spansOf(() => ask.call("a").then(() => cluster.advance(1000)));
  const task = "request > call room.ask > run room.ask > method > task room.think";
  assert.deepEqual([spans.has(`${task} > own`), spans.has(`${task} > call room.say > run room.say`)], [true, true]);
  const attempts = exporter.getFinishedSpans().filter(({ name }) => name === "task room.think");
  const statuses = attempts.map(({ attributes, status }) => [attributes["leasehold.attempt"], status.code]);
  assert.deepEqual(Object.fromEntries(statuses), { 1: SpanStatusCode.ERROR, 2: SpanStatusCode.UNSET });
});
