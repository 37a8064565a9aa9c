/** Reads a document's log: in a turn, or from anywhere while its owner goes on writing. */

import type { EntryReader } from "../definitions/turn.js";
import { ObjectError } from "../errors.js";
import { checkPart } from "./format.js";
import { Replay } from "./replay.js";

const PAGE_ENTRIES = 1000;
export const MAX_ATTEMPTS = 10;

type Reader = Pick<EntryReader<number, unknown>, "get" | "page">;

/** Adds pages to `replay`, until it has the entry `goal` or the log ends. */
export async function readUpTo(goal: number, log: Reader, replay: Replay): Promise<void> {
  while (replay.last < goal) {
    const page = await log.page({ after: replay.last, limit: PAGE_ENTRIES });
    if (page.length === 0) return;
    replay.add(page);
  }
}

/** The updates of a whole document. It reads again if a snapshot or a delete has removed entries under it. */
export async function readFromAnywhere(log: Reader): Promise<Uint8Array[]> {
  for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
    const replay = new Replay();
    replay.add(await log.page({ limit: PAGE_ENTRIES }));
    if (!replay.base) return [];

    // The goal is taken after the first page. So it includes any snapshot that has replaced entries before that page.
    const [[goal] = [0]] = await log.page({ reverse: true, limit: 1 });
    await readUpTo(goal, log, replay);

    const { base } = replay;
    const entry = await log.get(base.number);
    if (entry !== undefined && checkPart(entry, base.number).data === base.data) return replay.updates;
  }
  throw new ObjectError("OVERLOADED", `updates: snapshots have overtaken ${MAX_ATTEMPTS} reads in a row; try again`);
}
