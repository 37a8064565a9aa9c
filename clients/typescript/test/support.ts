/** A handler that records its calls, and a holder that says only what the test tells it to. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Client, type Handler, type JoinOptions, join, type Logger, type Shards } from "leasehold";
import { TestShards } from "leasehold/testkit";

/** Longer than any test. */
export const LONG_MS = 600_000;
/** The real holder, which the testkit starts. `make trial NAME=node` sets the variable. */
export const EXECUTOR = process.env.LEASEHOLD_EXECUTOR ?? "shard-executor";
const PATIENCE_MS = 30_000;
/** Tests move `performance.now`. */
const realNow = performance.now.bind(performance);

export async function until<T>(ask: () => T): Promise<NonNullable<T>> {
  for (const deadline = realNow() + PATIENCE_MS; realNow() < deadline; await sleep(2)) {
    const answer = ask();
    if (answer) return answer;
  }
  assert.fail(`waited in vain for ${ask}`);
}

/** Makes `program` the holder during this test. The testkits of later tests need the real one again. */
export function useExecutor(t: TestContext, program: string): void {
  process.env.LEASEHOLD_EXECUTOR = program;
  t.after(() => {
    process.env.LEASEHOLD_EXECUTOR = EXECUTOR;
  });
}

export function gate(): { opened: Promise<void>; open: () => void } {
  let open = (): void => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  return { opened, open };
}

/**
 * Replaces `setInterval`, and returns a function that lets time pass for it. The mock of Node.js 20 loses other timers
 * when one clears itself.
 */
export function mockIntervals(t: TestContext): (ms: number) => void {
  const timers = new Set<{ action: () => void; everyMs: number; leftMs: number }>();
  const clear = clearInterval;
  t.mock.method(globalThis, "setInterval", (action: () => void, everyMs: number) => {
    const timer = { action, everyMs, leftMs: everyMs, unref: () => timer };
    timers.add(timer);
    return timer;
  });
  t.mock.method(globalThis, "clearInterval", (timer: never) => timers.delete(timer) || clear(timer));
  return (ms) => {
    for (let passed = 0; passed < ms; passed++) {
      for (const timer of [...timers]) {
        if (--timer.leftMs > 0 || !timers.has(timer)) continue;
        timer.leftMs = timer.everyMs;
        timer.action();
      }
    }
  };
}

export function recorder(overrides: Partial<Handler<string>> = {}) {
  const events: string[] = [];
  const logs: string[] = [];
  const logger: Logger = { warn: (text) => logs.push(`warn ${text}`), error: (text) => logs.push(`error ${text}`) };
  const handler: Handler<string> = {
    onAssigned(lease) {
      events.push(`assigned ${lease.shard}@${lease.epoch}`);
      return `state ${lease.shard}@${lease.epoch}`;
    },
    onRevoked: (_, state) => events.push(`flushed ${state}`),
    onLost: (lease, why) => events.push(`lost ${lease.shard}@${lease.epoch} ${why}`),
    ...overrides,
  };
  return { events, logs, logger, handler };
}

/** A testkit with one shard, so that every key is in shard 0. */
export function kit(overrides: Partial<Handler<string>> = {}, graceMs = LONG_MS) {
  const { handler, logger, events, logs } = recorder(overrides);
  const cluster = new TestShards(handler, 1, { graceMs, logger, timeoutMs: PATIENCE_MS });
  return { cluster, shards: cluster.shards, events, logs };
}

// biome-ignore lint/suspicious/noExplicitAny: tests look at arbitrary JSON
type Line = Record<string, any>;

export class ScriptedHolder {
  readonly path = `${mkdtempSync(`${tmpdir()}/holder-`)}/holder.sock`;
  readonly lines: Line[] = [];
  /** The lines as they were sent. */
  text = "";
  greeting: Line = { type: "hello", version: 1, release: "0.2.0", holder: "first", grace_ms: LONG_MS };
  socket: Socket | undefined;
  /** The second connection. The test answers its `hello` too. */
  readonly objects: { socket?: Socket; lines: Line[] } = { lines: [] };
  /** The types of lines that are left out of `objects.lines`. Timers send them, so they may come at any time. */
  readonly ignored = new Set(["figures", "long_turns", "time_used"]);
  answers = 0;

  async listen(t: TestContext): Promise<this> {
    const server = createServer((socket) => {
      const lines = createInterface(socket).on("error", () => socket.destroy());
      lines.on("line", (text) => {
        this.text += text;
        const line = JSON.parse(text);
        if (line.channel) this.objects.socket = socket;
        else if (line.type === "hello") {
          this.socket = socket;
          this.send(this.greeting);
        }
        if (this.ignored.has(line.type)) return;
        (socket === this.objects.socket ? this.objects : this).lines.push(line);
      });
    });
    t.after(() => {
      // This ends the membership for good.
      this.socket?.end(`${JSON.stringify({ type: "error", code: "FAILED", message: "the test is over" })}\n`);
      server.close();
      rmSync(this.path.replace("/holder.sock", ""), { recursive: true });
    });
    await once(server.listen(this.path), "listening");
    return this;
  }

  async join(options: JoinOptions<string>): Promise<Shards<string>> {
    const joining = join("m:1", { name: "a", socket: this.path, ...options });
    await this.answer({});
    return joining;
  }

  /** Greets the worker that `start` connects. The process that it starts as its holder only links to this socket. */
  async worker(t: TestContext, start: () => Promise<Client>): Promise<Line> {
    const program = `${this.path}.sh`;
    writeFileSync(program, `#!/bin/sh\nln -sf "${this.path}" "$4" && exec sleep 600\n`, { mode: 0o700 });
    useExecutor(t, program);
    const connecting = start();
    const hello = await until(() => this.objects.lines.shift());
    this.send(this.greeting, this.objects.socket);
    const client = await connecting;
    t.after(() => client.close());
    return hello;
  }

  send(line: Line, socket = this.socket): void {
    socket?.write(`${JSON.stringify(line).replace(/"(\d+)n"/g, "$1")}\n`);
  }

  line(type: string, matches: (line: Line) => unknown = () => true): Promise<Line> {
    const latest = (): Line | undefined => this.lines.findLast((line) => line.type === type);
    return until(() => [latest()].find((line) => line && matches(line)));
  }

  /** Answers the latest claim, and returns the claim that has seen the answer. Write a long integer as `"123n"`. */
  async answer(fields: Line): Promise<Line> {
    const { line: to } = await this.line("claim", ({ seen }) => seen === this.answers);
    const answer = ++this.answers;
    this.send({ type: "shards", answer, to, valid_ms: LONG_MS, shard_count: 1, writer: "w", ready: true, ...fields });
    return fields.left ? {} : this.line("claim", ({ seen }) => seen === answer);
  }
}

/** Ends the iteration after `count` values. */
export async function collect<T>(values: AsyncIterable<T>, count?: number): Promise<T[]> {
  const taken: T[] = [];
  for await (const value of values) if (taken.push(value) === count) break;
  return taken;
}
