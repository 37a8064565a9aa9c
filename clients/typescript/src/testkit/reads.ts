/**
 * Answers reads from the testkit's database, as an object's owner would. A "follower" is a reader that keeps asking for
 * the new entries of a log.
 */

import type { Failure } from "../core/wire.js";
import type { Answer, FollowLog, Reading } from "../objects/wire.js";
import type { Row, TestDatabase } from "./database.js";
import { MAX_PAGE_ENTRIES } from "./entries.js";
import { answerOutputReader } from "./outputs.js";

/** Answers a read, a page or a follower. It returns nothing if a long poll must go on waiting. */
export function answerReading(line: Reading, database: TestDatabase, to: number): Answer | Failure | undefined {
  const row = database.row(line);
  if ("output" in line) return answerOutputReader(line, row, database.now, to);
  if (line.type === "follow") return answerFollower(line, row, to);
  if (line.type === "page") return { type: "entries", to, entries: row?.entries.select(line) ?? [] };
  const tag = `${row?.life}.${row?.version}`;
  return tag === line.seen ? undefined : { type: "state", to, tag, ...row?.state };
}

/**
 * Answers a follower of a log.
 *
 * A cursor is `NUMBER-LIFE`, like the beginning of a real holder's cursor. `NUMBER` is that of the last entry read.
 * `LIFE` distinguishes the object from a deleted one with the same key. A life of 0 matches any object. It is used if
 * the follower knows only an entry's number, or if the object had not been stored yet.
 */
function answerFollower(line: FollowLog, row: Row | undefined, to: number): Answer | Failure | undefined {
  const { log, cursor } = line;
  const fail = (code: string, message: string): Failure => ({ type: "error", to, code, message });
  const last = row?.entries.logs.get(log) ?? 0;

  let after = 0;
  if (cursor === undefined) {
    const reverse = line.last ? true : undefined;
    const oldest = row?.entries.select({ log, limit: line.last ?? 1, reverse, keys_only: true }).at(-1);
    after = oldest ? Number(oldest[0]) - 1 : last;
  } else {
    const [, number, life] = /^(\d+)-(\d+)(?:-0)?$/.exec(cursor) ?? [];
    if (life === undefined) return { ...fail("INVALID_FIELD", "after: it is not a cursor"), field: "after" };
    after = Number(number);
    if (life !== "0" && Number(life) !== row?.life) return fail("OBJECT_DELETED", "the cursor's object was deleted");
    if (after > last) return fail("LOG_REWOUND", `the log ends at ${last}, before the cursor`);
    if (after < last && !row?.entries.has(log, after) && !row?.entries.has(log, after + 1)) {
      return fail("LOG_TRIMMED", `the entries after ${after} were deleted`);
    }
  }

  const found = row?.entries.select({ log, after, limit: MAX_PAGE_ENTRIES }) ?? [];
  if (found.length === 0 && line.wait) return undefined;
  const cursorAt = (number: number): string => `${number}-${row?.life ?? 0}`;
  const entries = found.map(([at, text]): [string, number, string] => [cursorAt(Number(at)), Number(at), text ?? ""]);
  return { type: "appended", to, cursor: entries.at(-1)?.[0] ?? cursorAt(after), entries };
}
