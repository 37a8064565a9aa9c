/** Checks what the service asks of a log, a map or the keys of a kind, and puts it into the holder's terms. */

import { inspect } from "node:util";
import { checkKey, checkOptionNames } from "./checks.js";
import type { KeysOptions } from "./definitions/api.js";
import type { EntriesOptions, PageOptions, RangeOptions } from "./definitions/turn.js";
import { invalidField } from "./errors.js";
import { MAX_ENTRY_CHANGES } from "./owner/writes.js";
import type { Collection, Keys, Position, Range } from "./wire.js";

export const MAX_PAGE_ENTRIES = 1000;

/** A number below 1 is accepted, though no entry has it. So `log.get(log.last)` also works while the log is empty. */
export function checkPosition(collection: Collection, position: unknown): void {
  if (collection === "map") checkKey("key", position);
  else checkWhole("number", notNegative(position), 0);
}

function notNegative<T>(position: T): T | number {
  return Number.isInteger(position) ? Math.max(0, Number(position)) : position;
}

export function checkWhole(field: string, value: unknown, min: number, max = Number.MAX_SAFE_INTEGER): void {
  if (Number.isInteger(value) && Number(value) >= min && Number(value) <= max) return;
  const range = max === Number.MAX_SAFE_INTEGER ? `${min} or more` : `${min} to ${max}`;
  throw invalidField(field, `${inspect(value)} is not accepted; expected a whole number, ${range}`);
}

export function oneEntry(collection: Collection, name: string, only: Position): Range {
  checkPosition(collection, only);
  return { [collection]: name, only: notNegative(only) };
}

export function pageRange(collection: Collection, name: string, options: PageOptions<Position>): Range {
  checkOptionNames(options, ["after", "before", "limit", "reverse"]);
  const { limit = 100, reverse } = options;
  checkWhole("limit", limit, 1, MAX_PAGE_ENTRIES);
  return { ...bounds(collection, name, options), limit, reverse: reverse ? true : undefined };
}

/** Yields the entries of a range, for which it asks `page` until a page is empty. */
export async function* pageThrough<P extends Position, V>(
  page: (options: PageOptions<P>) => Promise<[P, V][]>,
  options: EntriesOptions<P>,
): AsyncGenerator<[P, V], void, undefined> {
  checkOptionNames(options, ["after", "before", "reverse"]);
  const rest: PageOptions<P> = { ...options, limit: MAX_PAGE_ENTRIES };

  for (;;) {
    const entries = await page(rest);
    const last = entries.at(-1);
    if (!last) return;

    if (rest.reverse) rest.before = last[0];
    else rest.after = last[0];
    yield* entries;
  }
}

/** `Array.fromAsync`, which Node.js 20 lacks. */
export async function collect<T>(values: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const value of values) all.push(value);
  return all;
}

export function rangeToDelete(collection: Collection, name: string, options: RangeOptions<Position>): Range {
  checkOptionNames(options, ["after", "before", "limit"]);
  const { limit = 1000 } = options;
  checkWhole("limit", limit, 1, MAX_ENTRY_CHANGES);
  return { ...bounds(collection, name, options), limit };
}

export function keysRange(options: KeysOptions): Pick<Keys, "after" | "limit"> {
  checkOptionNames(options, ["after", "limit", "timeoutMs"]);
  const { after, limit = 100 } = options;
  checkWhole("limit", limit, 1, MAX_PAGE_ENTRIES);
  return { after: (after ?? "") === "" ? undefined : checkKey("after", after), limit };
}

function bounds(collection: Collection, name: string, { after, before }: RangeOptions<Position>): Range {
  // The empty string is no valid key, but every key comes after it, so it means no bound.
  const from = collection === "map" && after === "" ? undefined : after;
  return { [collection]: name, after: bound(collection, "after", from), before: bound(collection, "before", before) };
}

function bound(collection: Collection, field: "after" | "before", value: Position | undefined): Position | undefined {
  if (value === undefined) return undefined;
  if (collection === "map") {
    checkKey(field, value);
    return value;
  }
  // A bound such as `log.last - 100` may be negative, and then counts as 0.
  const number = notNegative(value);
  checkWhole(field, number, 0);
  return number;
}
