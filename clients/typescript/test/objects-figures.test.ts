/** What an executor tells the holder of its blocks and live objects. tests/system/up/test_page.py has the whole way. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ConstraintViolated, ObjectError, Rejected } from "leasehold";
import { scripted } from "./scripted-runs.js";
import { mockIntervals } from "./support.js";

const withFields = (fields: object) => Object.assign(new Error("as ordered"), fields);

test("V8: blocks are reported together, and an error on purpose or a cancel is no failure", async (t) => {
  const tick = mockIntervals(t);
  const { kind, expect, silent } = await scripted(t, "figures");
  const failures = [
    new TypeError("no title"),
    withFields({ status: 503 }),
    new ObjectError("OVERLOADED", "too many"),
    undefined,
    Object.defineProperty(new Error("unreadable"), "status", { get: () => assert.fail() }),
    new Error("the sixth"),
  ];
  const rejections = [
    new Rejected("no"),
    new ConstraintViolated("taken", { table: "public.members", constraint: "one_email", sort: "unique" }),
    withFields({ statusCode: 409 }),
    withFields({ digest: "NEXT_REDIRECT;replace;/login;307;" }),
    new Response(null, { status: 404 }),
  ];
  const cancels = [AbortSignal.abort().reason, new ObjectError("TURN_CANCELLED", "it has moved")];

  await kind.open("a", () => {});
  for (const error of [...failures, ...rejections, ...cancels]) {
    await assert.rejects(kind.open("a", () => Promise.reject(error)));
  }
  await silent();

  tick(1000);
  const [{ errors, ...counts }] = (await expect("figures")).ends;
  assert.deepEqual(counts, { kind: "counter", step: "open", succeeded: 1, rejected: 5, failed: 6 });
  assert.deepEqual([errors.length, errors[0].key, errors[0].error], [5, "a", "TypeError: no title"]);
  assert.match(errors[0].traceback, /objects-figures\.test/);

  tick(1000);
  await silent();
});
