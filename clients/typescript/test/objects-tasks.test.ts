/** What is TypeScript's own about tasks. tests/contract has their behaviour. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { AttemptEnded, Kind, ObjectError, type OutputTask, Rejected, type Task, type TaskFailure } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { z } from "zod";
import { COMMITTED, failure, result, scripted } from "./scripted-runs.js";
import { gate, LONG_MS, until } from "./support.js";

/** With the task `work`, whose `then` takes a string. */
async function working(t: TestContext, body: (task: Task) => unknown) {
  const kit = await scripted(t);
  const then = kit.kind.method("done", { args: [z.string()] }, () => {});
  const begun: Task[] = [];
  const work = kit.kind.task("work", { args: [z.number().optional()], then }, (task) => {
    begun.push(task);
    return body(task) as string;
  });
  const announced = await kit.expect("task");
  const attempt = (attempt: number, more: object = {}) => {
    return {
      type: "attempt",
      attempt,
      kind: "counter",
      key: "a",
      task: "work",
      args: "[]",
      id: "9",
      count: 1,
      ...more,
    };
  };
  const begin = (number: number, more?: object): Promise<Task> => {
    const at = begun.length;
    kit.send(attempt(number, more));
    return until(() => begun[at]);
  };
  const outcome = async () => JSON.parse((await kit.expect("attempt_done")).outcome);
  return { ...kit, work, announced, begun, attempt, begin, outcome };
}

const forEver = () => new Promise(() => {});

test("a task's types follow from its body, its schemas and its then, which may start it again", () => {
  const kind = new Kind("chat", { initial: () => ({ rounds: 0 }) });
  const answered = kind.method("answered", { mustExist: true }, (turn, text: string) => {
    if (++turn.state.rounds < 3) think.start(turn, text);
    return turn.state.rounds;
  });
  const gaveUp = kind.method("gaveUp", (_, failure: TaskFailure) => failure.code);
  const think = kind.task("think", { then: answered, onFailure: gaveUp }, async (task, prompt: string) => {
    // @ts-expect-error: The method takes a string.
    await task.call(answered, 1);
    return (await task.call(answered, prompt)).toFixed();
  });
  const sized = kind.task("sized", { args: [z.string().transform(Number)], then: answered }, (_, n) => n.toFixed());
  kind.task("quiet", { then: kind.method("quiet", (_, none: null) => none) }, async (task) => void task.id);
  kind.task("ignored", { then: kind.method("ignored", () => {}) }, async (task) => task.attempt);
  kind.task("literal", { then: kind.method("literal", (_, it: { is: "a" | "b" }) => it) }, async (_) => ({ is: "a" }));
  // @ts-expect-error: Its then takes a string.
  kind.task("number", { then: answered }, async (task) => task.attempt);
  // @ts-expect-error: Its then takes no null.
  kind.task("maybe", { then: answered }, async (task) => task.name);
  // @ts-expect-error: Its then needs a result.
  kind.task("nothing", { then: answered }, async () => {});
  // @ts-expect-error: A failure is no string.
  kind.task("failure", { onFailure: answered }, () => {});
  // @ts-expect-error: The schema takes a string.
  kind.method("wrongArgument", (turn) => sized.with({ name: "a" }).start(turn, 1));
  // @ts-expect-error: The body takes a string.
  kind.method("noArgument", (turn) => think.start(turn));
  // @ts-expect-error: The turn is of another kind.
  new Kind("other", { initial: () => 0 }).method("wrongKind", (turn) => think.start(turn, ""));
  assert.deepEqual([think.kind, think.name], ["chat", "think"]);
});

test("a bad definition of a task is refused by the name of its option", () => {
  const kind = new Kind("chat", { initial: () => 0 });
  const foreign = new Kind("other", { initial: () => 0 }).method("done", () => {});
  const bad = {
    tries: [0, 1_000_001, 1.5, "5", null],
    timeoutMs: [0, 604_800_001, Number.POSITIVE_INFINITY],
    limit: [0, 10_001],
    args: [z.string(), [String]],
    then: ["done", () => {}, foreign, kind.method("none", { args: [] }, () => {})],
    onFailure: [null, foreign],
  };
  for (const [name, values] of Object.entries(bad)) {
    const refusal = { code: "INVALID_OPTION", message: new RegExp(`^${name}: `) };
    for (const value of values) assert.throws(() => kind.task("a", { [name]: value }, forEver), refusal);
  }
  assert.throws(() => kind.task("a", { timeout: 5 } as never, forEver), /options: 'timeout' .*timeoutMs/);
  assert.throws(() => kind.task("a b", forEver), /task: 'a b'/);
  assert.throws(() => kind.task("a", async function* () {}), /body: /);
  assert.throws(() => kind.method("a", { mustExist: 1 as never }, forEver), /mustExist: 1/);
  assert.throws(() => kind.method("a", { mustExist: true, creates: true }, forEver), /because mustExist is set/);
  kind.task("a", { tries: 1_000_000, timeoutMs: 604_800_000, limit: 10_000 }, forEver);
  assert.throws(() => kind.task("a", forEver), /task: "chat.a" is defined already/);
});

test("J6: a process defines at most 1,024 tasks", async (t) => {
  const { kind } = await working(t, forEver);
  for (let count = 1; count < 1024; count++) kind.task(`task${count}`, forEver);
  assert.throws(() => kind.task("last", forEver), /"counter.last" is one too many/);
});

test("a bad start throws at its statement, and starts nothing", async (t) => {
  const { kind, work, silent } = await working(t, forEver);
  const foreign = new Kind("other", { initial: () => 0 }).task("work", forEver);
  assert.throws(() => work.with({ name: "" }), /name: it has 0 bytes/);
  assert.throws(() => work.with({ after: 1 } as never), /expected { at, afterMs, name }/);
  assert.throws(() => work.with({ afterMs: 1, at: new Date() }), /when: /);
  assert.throws(() => work.start("a" as never), /turn: expected/);
  const over = await kind.open("a", (turn) => {
    assert.throws(() => work.start(turn, "1" as never), { code: "INVALID_ARGUMENT", message: /work: argument 1/ });
    assert.throws(() => foreign.start(turn), /task: other.work is not of this turn's kind/);
    return turn;
  });
  assert.throws(() => work.start(over), /the turn is over/);
  const afterDelete = kind.open("a", (turn) => [turn.delete(), work.start(turn)]);
  await assert.rejects(afterDelete, /task: it would be lost/);
  await silent();
});

test("J1, J3: a start is a timer to the turn's object, and an earlier cancel stays in a shared commit", async (t) => {
  const { kind, work, send, run, expect } = await working(t, forEver);
  kind.method("cancel", (turn, name: string) => turn.cancel(name));
  kind.method("start", (turn, name: string) => work.with({ name }).start(turn, 1));
  send(run(1, "start", ["x"]), run(2, "cancel", ["y"]), run(3, "start", ["y"]), run(4, "cancel", ["x"]));
  const { sends, cancels } = await expect("commit", COMMITTED);
  assert.deepEqual(sends, [{ kind: "counter", key: "a", method: "work", args: "[1]", task: true, name: "y" }]);
  assert.deepEqual(cancels, ["y", "x"]);
});

test("J2: an attempt calls under its number, and not once its function has returned", async (t) => {
  const { opened, open } = gate();
  const { add, begin, expect, outcome, silent } = await working(t, () => opened.then(() => "done"));
  const { call, signal: _, emit: __, ...fields } = (await begin(3, { count: 2, name: "answer" })) as OutputTask;
  assert.deepEqual(fields, { id: "9", key: "a", name: "answer", attempt: 2, mayHaveBegun: true });
  const [sum, line] = await Promise.all([
    call(add, 2),
    expect("attempt_call", { type: "outcome", outcome: result(7) }),
  ]);
  assert.deepEqual([sum, line.attempt, line.method, line.args], [7, 3, "add", "[2]"]);
  for (const [code, name] of Object.entries({ ATTEMPT_ENDED: "AttemptEnded", UNKNOWN_METHOD: "NotRun" })) {
    await Promise.all([assert.rejects(call(add, 2), { name, code }), expect("attempt_call", failure(code))]);
  }
  open();
  assert.deepEqual(await outcome(), { result: "done" });
  await assert.rejects(call(add, 2), { name: "AttemptEnded", message: /has returned/ });
  await silent();
});

test("a bad call of an attempt is never sent", async (t) => {
  const { kind, add, begin, silent } = await working(t, forEver);
  const { call } = await begin(1);
  await assert.rejects(call(new Kind("other", { initial: () => 0 }).method("add", () => {})), /method: other.add/);
  await assert.rejects(call("add" as never), /method: expected/);
  await assert.rejects(call(add.with({ idempotencyKey: "k" }), 1), /has options/);
  await assert.rejects(call(add, Number.NaN), { code: "INVALID_ARGUMENT" });
  const nested = kind.open("a", () => call(add, 1));
  await assert.rejects(nested, { code: "NESTED_TURN" });
  await silent();
});

test("J2: a signal says why, and what the function then returns is no result", async (t) => {
  const { begin, send, outcome, logs } = await working(t, ({ signal }) => once(signal, "abort").then(() => "a part"));
  for (const [why, text] of Object.entries({ replaced: /cancelled/, timeout: /timed out/, given_back: /given back/ })) {
    const { signal } = await begin(1);
    send({ type: "stop_attempt", attempt: 1, why });
    assert.match((await outcome()).error.message, text);
    assert.ok(signal.reason instanceof AttemptEnded);
  }
  assert.deepEqual(logs, []);
});

test("an attempt that cannot begin, or is stopped before that, gets a code and uses no try", async (t) => {
  const { attempt, send, expect, begun } = await working(t, forEver);
  const cases = {
    UNKNOWN_METHOD: [attempt(1, { task: "add" })],
    INVALID_ARGUMENT: [attempt(2, { args: '["1"]' })],
    ATTEMPT_ENDED: [attempt(3), { type: "stop_attempt", attempt: 3, why: "given_back" }],
  };
  for (const [code, lines] of Object.entries(cases)) {
    send(...lines);
    assert.equal((await expect("attempt_done")).code, code);
  }
  assert.deepEqual(begun, []);
});

test("J3: whatever a task throws is an outcome, and is logged unless it is a rejection", async (t) => {
  const busy = new ObjectError("OVERLOADED", "busy");
  const errors = [new Rejected("no", { code: "CARD" }), busy, "text"];
  const { attempt, send, outcome, logs } = await working(t, () => {
    throw errors.shift();
  });
  send(attempt(1), attempt(2), attempt(3));
  assert.deepEqual(await outcome(), { rejected: { code: "CARD", message: "no" } });
  const error = { name: "ObjectError", message: "busy", causes: [], traceback: busy.stack };
  assert.deepEqual(await outcome(), { error });
  assert.deepEqual(await outcome(), { error: { name: "Error", message: "text", causes: [] } });
  assert.equal(logs.filter((line) => line.includes('attempt 1 of the task counter.work of "a" failed')).length, 2);
});

test("M14: a result that its then would refuse fails the attempt, and without a then it is dropped", async (t) => {
  const longest = "x".repeat(1024 * 1024 - 4);
  const results = [1, new Date(), `${longest}x`, longest];
  const { kind, attempt, send, expect, outcome } = await working(t, () => results.shift());
  send(attempt(1), attempt(2), attempt(3), attempt(4));
  for (const why of [/^result: .*counter.done.*expected string/, /Date/, /1048577 bytes/]) {
    assert.match((await outcome()).error.message, why);
  }
  assert.ok((await outcome()).result === longest);
  kind.task("bare", () => new Date());
  await expect("task", attempt(5, { task: "bare" }));
  assert.deepEqual(await outcome(), { result: null });
});

test("J2: a broken connection ends its attempts, and the next gets the tasks but none of their lines", async (t) => {
  const { opened, open } = gate();
  const kit = await working(t, (task) => (task.mayHaveBegun ? forEver() : opened));
  const { add, begin, expect } = kit;
  const first = await begin(1);
  const calling = assert.rejects(first.call(add, 1), AttemptEnded);
  await expect("attempt_call");
  kit.holder.objects.socket?.destroy();
  await Promise.all([calling, kit.greet()]);
  const task = { type: "task", kind: "counter", task: "work", tries: 5, timeout_ms: 300_000, limit: 256, then: "done" };
  for (const { line: _, ...announced } of [kit.announced, await expect("task")]) assert.deepEqual(announced, task);
  const second = await begin(1, { count: 2 });
  assert.deepEqual([first.signal.aborted, second.signal.aborted], [true, false]);
  await assert.rejects(first.call(add, 1), AttemptEnded);
  open();
  await kit.silent();
});

test("J4, J5: an attempt outlives its shard, and a stop waits for the holder's word", async (t) => {
  const { add, begin, holder, shards, expect } = await working(t, forEver);
  const task = await begin(1);
  const left = t.mock.fn();
  const leaving = shards.leave().then(left);
  await holder.answer({ own: {} });
  await holder.line("claim", ({ leave, have = {} }) => leave && Object.keys(have).length === 0);
  await Promise.all([task.call(add, 1), expect("attempt_call", { type: "outcome", outcome: result(1) })]);
  assert.deepEqual([left.mock.callCount(), task.signal.aborted], [0, false]);
  await Promise.all([holder.answer({ left: true }), leaving]);
  assert.match(task.signal.reason.message, /this process has left/);
});

test("M15: the waiting calls of attempts have a bound of their own, and leave room for callers", async (t) => {
  const { add, begin, holder } = await working(t, forEver);
  const task = await begin(1);
  const waiting = Array.from({ length: 16_384 }, () => task.call(add, 1));
  const ended = Promise.allSettled([...waiting, add.with({ timeoutMs: LONG_MS }).call("a", 1)]);
  await assert.rejects(task.call(add, 1), { code: "OVERLOADED" });
  await until(() => holder.objects.lines.at(-1)?.type === "call");
  holder.objects.socket?.destroy();
  await ended;
});

test("M15: attempts that block at their beginning, or after a call, let the event loop go round", async (t) => {
  const counts = { blocks: 0, inIteration: 0, most: 0 };
  let time = performance.now();
  const block = (): void => {
    time += 30;
    counts.blocks++;
    counts.most = Math.max(counts.most, ++counts.inIteration);
  };
  const kit = await working(t, async (task): Promise<string> => {
    block();
    await task.call(kit.add, 1);
    block();
    return "done";
  });
  kit.now.mock.mockImplementation(() => time);
  const iterateUntil = async (blocks: number): Promise<void> => {
    for (; counts.blocks < blocks; time++, counts.inIteration = 0) await nextIteration(undefined, { signal: t.signal });
  };
  kit.send(...Array.from({ length: 40 }, (_, at) => kit.attempt(at)));
  await iterateUntil(40);
  const { lines } = kit.holder.objects;
  await until(() => lines.length === 40);
  kit.send(...lines.map(({ line }) => ({ type: "outcome", to: line, outcome: result(1) })));
  await iterateUntil(80);
  assert.ok(counts.most <= 4, `${counts.most} blocked one iteration`);
});

test("J6: attempts that only wait do not hold up the next, although no time passes", async (t) => {
  const { attempt, send, begun } = await working(t, forEver);
  send(...Array.from({ length: 500 }, (_, at) => attempt(at)));
  await until(() => begun.length === 500);
});

test("an attempt has the AsyncLocalStorage of no turn, and may open one", async () => {
  const user = new AsyncLocalStorage<string>();
  const kind = new Kind("chat", { initial: () => "" });
  const look = kind.task("look", (task) => kind.open(task.key, (turn) => (turn.state = user.getStore() ?? "nobody")));
  const cluster = new TestShards(undefined, 1, { kinds: [kind] });
  await cluster.assignAll();
  await nextIteration();
  await user.run("ann", () => kind.open("a", (turn) => look.start(turn)).then(() => cluster.deliver()));
  assert.equal(await kind.read("a"), "nobody");
});
