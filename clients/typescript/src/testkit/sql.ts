/** Converts the parameters and the rows of a test's SQL, which the testkit's holder runs on its SQLite database. */

import { replaceLongIntegers } from "../core/long-integers.js";
import { JsonText } from "../core/wire.js";
import { fromBase64 } from "../objects/values/bytes.js";
import { encodeCell } from "../objects/values/cells.js";
import type { Command, Response, SqlCell } from "./protocol.js";

/** A value that {@link TestShards.sql} returns. An integer that a `number` could round is a `bigint`. */
export type SqlValue = null | number | bigint | string | Uint8Array;

/** @internal */
export function sqlCommand(sql: string, parameters: readonly unknown[]): Command {
  if (parameters.length === 0) return { type: "sql", sql };
  return { type: "sql", sql, parameters: new JsonText(encodeCell("parameters", parameters)) };
}

/** @internal Rewrites the long integers in the text of a response, so that `JSON.parse` does not round them. */
export function keepLongIntegers(response: string): string {
  return replaceLongIntegers(response, (digits) => {
    return Number.isSafeInteger(Number(digits)) ? digits : `{"digits":"${digits}"}`;
  });
}

/** @internal */
export function rowsIn({ rows = [] }: Response): Record<string, SqlValue>[] {
  return rows.map((row) => Object.fromEntries(Object.entries(row).map(([column, cell]) => [column, valueIn(cell)])));
}

function valueIn(cell: SqlCell): SqlValue {
  if (typeof cell !== "object" || cell === null) return cell;
  return "bytes" in cell ? fromBase64(cell.bytes) : BigInt(cell.digits);
}
