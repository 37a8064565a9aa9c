/** Describes a task's output as a subscription, so that any process can follow it like a log. */

import { noteCaller } from "../../core/scope.js";
import { callOptionsIn, checkKey, checkOptionNames, checkSignal } from "../checks.js";
import type { TaskFunction } from "../definitions/definition.js";
import type { OutputEvent, OutputOptions } from "../definitions/output.js";
import { invalidField, NotRun } from "../errors.js";
import type { FollowedEntry, FollowOutput } from "../wire.js";
import { DEFAULT_TIMEOUT_MS } from "./caller.js";
import type { Subscription } from "./feed.js";

export function outputSubscription(
  task: TaskFunction,
  key: string,
  options: OutputOptions = {},
): Subscription<OutputEvent> {
  task.checkHasOutput();
  checkOptionNames(options, ["id", "name", "after", "timeoutMs", "signal"]);
  checkSignal(options);
  checkKey("key", key);
  const { timeoutMs = DEFAULT_TIMEOUT_MS } = callOptionsIn({ timeoutMs: options.timeoutMs });
  const output = outputIn(options);
  const cursor = (options.after ?? "") === "" ? undefined : checkKey("after", options.after);

  noteCaller();
  return {
    caller: task.kind.binding.caller,
    id: JSON.stringify([task.kind.name, task.name, key, output]),
    start: { type: "follow", kind: task.kind.name, key, timeout_ms: timeoutMs, task: task.name, output, cursor },
    decode: (entry) => eventOf(task, entry),
    isLast: ({ type }) => type === "end",
    signal: options.signal,
    throwOnStop: true,
  };
}

function outputIn({ id, name }: OutputOptions): FollowOutput["output"] {
  if ((id === undefined) === (name === undefined)) throw invalidField("output", "expected either id or name", NotRun);
  if (name !== undefined) return { name: checkKey("name", name) };
  if (typeof id === "string" && /^[1-9]\d{0,18}$/.test(id) && BigInt(id) < 2n ** 63n) return { id };
  throw invalidField("id", "it is not a task's id; expected the string that start has returned", NotRun);
}

/** Decodes an entry of an output. An item has a number above 0. Any other entry is a restart or the end. */
function eventOf(task: TaskFunction, [cursor, number, text]: FollowedEntry): OutputEvent {
  if (number > 0) return { type: "item", cursor, value: task.decodeItem(text) };
  const { type, attempt, status, failure } = JSON.parse(text);
  if (type === "restart") return { type, cursor, attempt };
  return { type, cursor, status, failure: failure ? { name: null, code: null, ...failure } : null };
}
