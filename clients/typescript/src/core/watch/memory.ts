/** Tells whether the heap is so full that any code could be the one to exhaust it. */

import { getHeapStatistics } from "node:v8";

const MIB = 1024 * 1024;
/** V8 gives up well before its limit, and a leak may grow by much between two looks. */
const SHORT_FROM_SHARE = 0.5;

/** The heap's limit includes the young generation, which holds no leak, and which can be most of a small heap. */
const oldSpaceBytes = oldSpaceFlagMib() * MIB;

export function isShortOfMemory(): boolean {
  const { used_heap_size: used, heap_size_limit: limit } = getHeapStatistics();
  return used > Math.min(limit, oldSpaceBytes) * SHORT_FROM_SHARE;
}

function oldSpaceFlagMib(): number {
  const flags = `${process.env.NODE_OPTIONS} ${process.execArgv.join(" ")}`;
  const last = [...flags.matchAll(/--max[-_]old[-_]space[-_]size=(\d+)/g)].at(-1);
  return Number(last?.[1]) || Number.POSITIVE_INFINITY;
}
