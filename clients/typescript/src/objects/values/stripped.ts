/** Finds the fields of a written value that its schema strips, so that no reader gets them (M14). */

import type { Fields } from "./outline.js";
import type { Warnings } from "./warnings.js";

/** What becomes of a value that loses a field. */
export interface LossPolicy {
  /** Refuse it. Otherwise the first such value of each name is logged. */
  readonly strictValues: boolean | undefined;
  readonly warnings: Warnings;
}

/** `read` is what a reader gets for the JSON value `written`. */
export function checkReadBack(name: string, written: unknown, read: unknown, policy: LossPolicy): void {
  const topic = `stripped ${name}`;
  if (!policy.strictValues && !policy.warnings.isNew(topic)) return;
  const path = findStripped(written, read);
  if (path === undefined) return;
  const loss = `${name} has the field ${path.replace(/^\./, "")}, which its schema strips`;
  if (policy.strictValues) throw new TypeError(loss);
  policy.warnings.once([topic], `${loss}, so no reader gets it. The option strictValues refuses such values`);
}

/** A schema that gives a value another form, or other keys, has transformed it on purpose. */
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
    // Items that were only sorted have as many fields as before.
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
