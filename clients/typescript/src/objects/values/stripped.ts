/** Refuses a value that is written with a field that its schema strips, so that no reader would ever get that field. */

import type { Fields } from "./outline.js";

/** Throws if a field is stripped. `read` is what a reader gets for the JSON value `written`. */
export function checkReadBack(name: string, written: unknown, read: unknown): void {
  const path = findStripped(written, read);
  if (path !== undefined)
    throw new TypeError(`${name} has the field ${path.replace(/^\./, "")}, which its schema strips`);
}

/**
 * The path of the first field that `written` has and `read` lacks. If a schema gives a value another form or other
 * keys, it has transformed the value on purpose, and that is not reported.
 */
function findStripped(written: unknown, read: unknown): string | undefined {
  if (Array.isArray(written) && Array.isArray(read)) return findInItems(written, read);
  if (!isRecord(written) || !isRecord(read)) return undefined;

  for (const [key, value] of Object.entries(written)) {
    const path = Object.hasOwn(read, key) ? findStripped(value, read[key]) : undefined;
    if (path !== undefined) return `.${key.slice(0, 64)}${path}`;
  }

  const missing = Object.keys(written).find((key) => !Object.hasOwn(read, key));
  if (missing === undefined || Object.keys(read).some((key) => !Object.hasOwn(written, key))) return undefined;
  return `.${missing.slice(0, 64)}`;
}

function findInItems(written: unknown[], read: unknown[]): string | undefined {
  if (written.length !== read.length) return undefined;
  for (const [at, item] of written.entries()) {
    const path = findStripped(item, read[at]);
    // A schema that only sorts the items also makes them differ at an index. The total number of fields is then
    // unchanged, and nothing is reported.
    if (path !== undefined) return countFields(read) === countFields(written) ? undefined : `[${at}]${path}`;
  }
  return undefined;
}

function countFields(value: unknown): number {
  if (!Array.isArray(value) && !isRecord(value)) return 0;
  return Object.values(value).reduce<number>((sum, part) => sum + 1 + countFields(part), 0);
}

function isRecord(value: unknown): value is Fields {
  if (typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value);
  return !prototype || !Object.getPrototypeOf(prototype);
}
