/** What a caller learns from a call that fails: the data of a rejection, and whether a value was too large. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Kind, type MethodOptions, type ObjectError, Rejected, type TaskFailure, type Turn } from "leasehold";
import type { TestOptions } from "leasehold/testkit";
import { z } from "zod";
import { Holds } from "#internal/objects/owner/holds";
import { running } from "./chat.js";
import { scripted } from "./scripted-runs.js";
import { collect } from "./support.js";

const KIB = 1024;
const MIB = 1024 * KIB;
const Shortfall = z.object({ left: z.int(), until: z.iso.date().transform((text) => new Date(text)) });
const SHORTFALL = { left: 3, until: "2030-01-02" };
const DECODED = { left: 3, until: new Date("2030-01-02") };

/** A method that refuses with `data`. */
async function refusing<Refusal>(data: unknown, options: MethodOptions<Refusal> = {}, kit: TestOptions = {}) {
  const kind = new Kind("stock", { initial: () => 0 });
  const runs = { count: 0 };
  const take = kind.method("take", options, (turn) => {
    runs.count++;
    turn.state++;
    throw new Rejected("too few", { code: "SOLD_OUT", data });
  });
  return { kind, take, runs, ...(await running([kind], kit)) };
}

const errorOf = (call: Promise<unknown>): Promise<Rejected> =>
  call.then(
    () => assert.fail("it succeeded"),
    (error) => error,
  );

test("M16: a rejection's data reaches the caller with its bytes, also from a stored outcome", async () => {
  const data = { left: 3, proof: Uint8Array.of(0, 255) };
  const { kind, take, runs, move } = await refusing(data);
  const once = take.with({ idempotencyKey: "1" });
  await assert.rejects(once.call("tea"), { name: "Rejected", code: "SOLD_OUT", message: "too few", data });
  await move();
  await assert.rejects(once.call("tea"), { data });
  assert.deepEqual([runs.count, await kind.read("tea")], [1, 0]);
});

test("M16: falsy data arrives, and a rejection without data has none, also with a schema", async () => {
  for (const data of [null, 0, false, ""]) await assert.rejects((await refusing(data)).take.call("tea"), { data });

  const { take } = await refusing(undefined, { refusal: Shortfall });
  const error = await errorOf(take.call("tea"));
  assert.deepEqual([error.code, "data" in JSON.parse(error.body)], ["SOLD_OUT", false]);
  assert.deepEqual([error.data, take.refusalOf(error)], [undefined, undefined]);
});

test("M16: a declared refusal is decoded for the caller, and refusalOf gives it with its type", async () => {
  const { kind, take } = await refusing(SHORTFALL, { refusal: Shortfall });
  const error = await errorOf(take.call("tea"));
  const until: Date | undefined = take.with({ timeoutMs: 1 }).refusalOf(error)?.until;
  assert.deepEqual([error.data, until], [DECODED, DECODED.until]);

  const untyped = await errorOf(kind.at("tea").call("take"));
  assert.deepEqual([untyped.data, take.refusalOf(untyped)], [SHORTFALL, DECODED]);
  for (const other of [new Rejected("no", { data: 1 }), new Error("no"), null]) {
    assert.equal(take.refusalOf(other), undefined);
  }
});

test("M16: the refusal's type is inferred beside the schemas of arguments and result", () => {
  const kind = new Kind("stock", { initial: () => 0 });
  const [args, result, refusal] = [[z.int()] as const, z.int(), z.string()];
  const error = new Rejected("no", { data: "Closed" });
  const found: (string | undefined)[] = [
    kind.method("a", { args, result, refusal }, (turn, count) => turn.state + count).refusalOf(error),
    kind.method("b", { args, refusal }, (turn, count) => turn.state + count).refusalOf(error),
    kind.method("c", { result, refusal }, (turn) => turn.state).refusalOf(error),
  ];
  assert.deepEqual(found, ["Closed", "Closed", "Closed"]);
  assert.throws(() => kind.method("d", { refusal: String as never }, () => {}), /refusal: .*Standard Schema/);
});

test("M16: data that is not JSON, or does not fit its schema, fails the turn and is not stored", async () => {
  for (const [data, options, message] of [
    [{ at: new Date() }, {}, /refusal\.at is an instance of Date/],
    [{ left: "3" }, { refusal: Shortfall }, /refusal at left/],
  ] as const) {
    const { take, runs } = await refusing(data, options as MethodOptions);
    const once = take.with({ idempotencyKey: "1" });
    await assert.rejects(once.call("tea"), { name: "NotRun", code: "INVALID_STATE", message, tooLarge: false });
    await assert.rejects(once.call("tea"));
    assert.equal(runs.count, 2);
  }
});

test("M16: data may have 512 KiB, and more is too large", async () => {
  const fits = "x".repeat(512 * KIB - 2);
  await assert.rejects((await refusing(fits)).take.call("tea"), { data: fits, tooLarge: false });
  await assert.rejects((await refusing(`${fits}x`)).take.call("tea"), { code: "INVALID_STATE", tooLarge: true });
});

test("M16: a field that the refusal's schema strips is refused", async () => {
  const data = { ...SHORTFALL, hint: "later" };
  const { take } = await refusing(data, { refusal: Shortfall });
  await assert.rejects(take.call("tea"), { code: "INVALID_STATE", message: /hint/ });
});

test("M16: nobody reads the data of a message's or a task's rejection, so it is not checked", async () => {
  const { kind, take, runs, cluster, logs } = await refusing(new Map(), { refusal: Shortfall });
  const failures: TaskFailure[] = [];
  const onFailure = kind.method("failed", (_, failure: TaskFailure) => failures.push(failure));
  const order = kind.task("order", { onFailure }, () => {
    throw new Rejected("closed", { code: "CLOSED", data: new Map() });
  });
  await kind.open("a", (turn) => {
    turn.send(take, "tea");
    order.start(turn);
  });
  await cluster.deliver();

  assert.equal(runs.count, 1);
  assert.match(logs.join(), /has rejected a message .*why="too few"/);
  assert.deepEqual([failures[0]?.code, failures[0]?.message], ["CLOSED", "closed"]);
});

test("M16: a Rejected from a block of open keeps its data as it is", async () => {
  const { kind } = await refusing(undefined);
  const data = new Map();
  const error = await errorOf(kind.open("a", () => Promise.reject(new Rejected("no", { data }))));
  assert.equal(error.data, data);
});

/** A subclass that sets fields of its own, as a program in JavaScript may. */
class Declined extends Rejected {
  constructor(own: unknown, sent?: unknown) {
    super("declined", { code: "DECLINED", data: sent });
    Object.assign(this, { data: own, plainData: own, tooLarge: own });
  }
}

/** What the caller of a method gets if that throws `error`. */
async function receivedFor(error: unknown): Promise<Rejected> {
  const { run } = await working(() => {
    throw error;
  });
  return errorOf(run.call("a"));
}

test("M16: a subclass keeps its own fields, and only the constructor's data is sent", async () => {
  const { take } = await refusing(undefined, { refusal: Shortfall });
  for (const own of [SHORTFALL, { at: new Date() }]) {
    for (const sent of [undefined, "public"]) {
      const error = new Declined(own, sent);
      assert.deepEqual([error.data, error.tooLarge, take.refusalOf(error)], [own, own, undefined]);
      assert.deepEqual([error.status, JSON.parse(error.body).data], [422, sent]);

      const received = await receivedFor(error);
      assert.deepEqual([received.code, received.data], ["DECLINED", sent]);
    }
  }
});

test("M16: another release's data that does not fit, or has a long integer, still arrives as Rejected", async (t) => {
  const { kind, expect } = await scripted(t);
  const take = kind.method("take", { refusal: Shortfall }, () => {});
  for (const [text, data] of [
    ['"Closed"', "Closed"],
    ['{"left":18446744073709551615}', { left: "18446744073709551615" }],
  ]) {
    const outcome = `{"rejected":{"code":"NO","message":"no","data":${text}}}`;
    const [error] = await Promise.all([errorOf(take.call("a")), expect("call", { type: "outcome", outcome })]);
    assert.deepEqual([error.name, error.data, take.refusalOf(error)], ["Rejected", data, undefined]);
  }
});

/** A kind whose method `run` does whatever `work` does. */
async function working(work: (turn: Turn<string>, send: (text?: string) => void) => unknown) {
  const kind = new Kind("file", { initial: () => "" });
  const note = kind.method("note", (_, _text?: string) => {});
  const run = kind.method("run", (turn) => work(turn, (text) => turn.send(note, "b", text)));
  return { kind, note, run, ...(await running([kind])) };
}

test("M16: a subclass whose own code is a number is a refusal too", async () => {
  class Numbered extends Rejected {
    override code = 7;
  }
  const { run } = await working(() => {
    throw new Numbered("no");
  });
  await assert.rejects(run.call("a"), { name: "Rejected", code: "7", message: "no" });
});

function times(count: number, action: (at: number) => unknown): void {
  for (let at = 0; at < count; at++) action(at);
}

const BEYOND_LIMITS: Record<string, [code: string, work: Parameters<typeof working>[0]]> = {
  "a state": ["INVALID_STATE", (turn) => Object.assign(turn, { state: "x".repeat(4 * MIB) }).key],
  "an entry": ["INVALID_STATE", (turn) => turn.map("parts").put("a", "x".repeat(MIB))],
  "a result": ["INVALID_STATE", () => "x".repeat(MIB)],
  "a message's arguments": ["METHOD_ERROR", (_, send) => send("x".repeat(MIB))],
  "a turn's changes": ["INVALID_STATE", (turn) => times(10_001, (at) => turn.log("parts").append(at))],
  "a turn's messages": ["INVALID_STATE", (_, send) => times(1001, () => send())],
  "a turn's bytes": ["INVALID_STATE", (turn) => times(5, () => turn.log("parts").append("x".repeat(MIB - 2)))],
};

for (const [what, [code, work]] of Object.entries(BEYOND_LIMITS)) {
  test(`M16: a caller can tell the limit of ${what} from a bug, and the code stays`, async () => {
    const { run } = await working(work);
    await assert.rejects(run.call("a"), { code, status: 500, tooLarge: true, message: / \[TOO_LARGE\]$/ });
  });
}

test("M16: a call's arguments, a task's result and an emitted item can be too large", async () => {
  const { kind, note, cluster } = await working(() => {});
  await assert.rejects(note.call("a", "x".repeat(MIB)), { code: "INVALID_ARGUMENT", status: 400, tooLarge: true });

  let refused: ObjectError | undefined;
  const onFailure = kind.method("failed", (turn, { message }: TaskFailure) => turn.log("failures").append(message));
  const long = kind.task("long", { tries: 1, then: note, onFailure }, () => "x".repeat(MIB));
  const loud = kind.task("loud", { tries: 1, output: true, onFailure }, async (task) => {
    refused = await errorOf(task.emit("x".repeat(MIB)));
  });
  await kind.open("a", (turn) => {
    long.start(turn);
    loud.start(turn);
  });
  await cluster.deliver();

  const failures = await collect(kind.at("a").log("failures").follow(), 2);
  assert.equal(refused?.tooLarge, true);
  for (const { value } of failures) assert.match(String(value), / \[TOO_LARGE\]$/);
});

test("M16: a long key, too many logs, a value that is not JSON and a bug are not too large", async () => {
  const works: Parameters<typeof working>[0][] = [
    (turn) => turn.map("parts").put("x".repeat(2000), 1),
    (turn) => times(101, (at) => turn.log(`log-${at}`).append(1)),
    () => new Map(),
    () => "x".repeat(-1),
  ];
  for (const work of works) await assert.rejects((await working(work)).run.call("a"), { tooLarge: false });
});

test("M16: a message that is cut for its length still says too large", async () => {
  const { run } = await working((turn) => {
    try {
      turn.log("parts").append("x".repeat(MIB));
    } catch (error) {
      throw new Error(`${"why ".repeat(1000)}${(error as Error).message}`);
    }
  });
  const { message, tooLarge } = await errorOf(run.call("a"));
  assert.deepEqual([message.length, tooLarge], [2000, true]);
});

test("the fields of an error decide what it says, and its text does not", async (t) => {
  const { add, expect } = await scripted(t);
  const failure = (code: string, message: string, fields = {}) => ({ type: "error", code, message, ...fields });
  const thrown = (message: string) => ({ type: "outcome", outcome: JSON.stringify({ error: { name: "E", message } }) });
  const cases: [line: object, expected: object][] = [
    [failure("OVERLOADED", "not now", { held: true }), { isHeld: true }],
    [failure("OVERLOADED", "its method add has stopped processes, and is held; try again later"), {}],
    [failure("INVALID_STATE", "no room", { too_large: true }), { tooLarge: true }],
    [failure("INVALID_STATE", "no room [TOO_LARGE]"), {}],
    [{ ...thrown("no room"), too_large: true }, { tooLarge: true }],
    [thrown("no room [TOO_LARGE]"), {}],
    [failure("INVALID_FIELD", "it is empty", { field: "key" }), { field: "key" }],
    [failure("INVALID_FIELD", "key: it is empty"), {}],
  ];
  for (const [line, expected] of cases) {
    const [{ body, tooLarge }] = await Promise.all([errorOf(add.call("a", 1)), expect("call", line)]);
    const { detail, field } = JSON.parse(body);
    const found = { isHeld: detail.includes("is held"), tooLarge, field };
    assert.deepEqual(found, { isHeld: false, tooLarge: false, field: undefined, ...expected }, JSON.stringify(line));
  }
});

test("C10: the response for a held block names the hold, and not a crowd", () => {
  const holds = new Holds();
  holds.replace([{ kind: "room", key: "a", work: "open" }]);
  assert.throws(() => holds.check({ kind: "room", key: "a", epoch: 7 }, "open"), { body: /is held/ });
});
