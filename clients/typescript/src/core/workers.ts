/**
 * Keeps two workers of `node:cluster` from joining under the same name or address, since each is an executor.
 *
 * A worker takes a lock on its name and on its address before it joins. During a reload, the new worker waits for the
 * lock until the old one has left.
 */

import cluster from "node:cluster";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { LeaseholdError } from "./errors.js";
import type { Member } from "./member.js";

/**
 * How long a new worker waits for the old one to begin leaving. They overlap because a primary starts the new worker
 * before it stops the old one.
 */
const OVERLAP_MS = 7000;
const PM2_LISTEN_TIMEOUT_MS = 3000;
const ANSWER_WITHIN_MS = 1000;
const POLL_MS = 50;

/**
 * Locks `identity` against this worker's siblings, until the returned function is called or the process ends. If a
 * sibling has the lock and is leaving, this waits for it.
 */
export async function reserveAmongWorkers<S, L>(
  identity: string,
  member: Member<S, L>,
  joinTimeoutMs = 60_000,
): Promise<() => void> {
  // The lock is an abstract socket, which only Linux has. On other systems the manager refuses the second worker, which
  // takes longer.
  if (!cluster.isWorker || process.platform !== "linux") return () => {};

  const path = `\0leasehold-${process.ppid}-${createHash("sha256").update(identity).digest("hex")}`;
  const began = performance.now();
  let leaving = false;

  for (let attempt = 0; ; attempt++) {
    const unlock = await tryLock(path, member);
    if (unlock) return unlock;
    if (attempt === 0) member.table.logger.warn(`leasehold: waiting for an earlier process to leave (${identity})`);

    const waitedMs = performance.now() - began;
    if (waitedMs >= joinTimeoutMs || (!leaving && waitedMs >= OVERLAP_MS + pm2StopDelayMs())) {
      const advice = leaving
        ? "It has not finished stopping within joinTimeoutMs"
        : "Each worker of node:cluster is a member: give each its own port, address and name";
      throw new LeaseholdError("INVALID_OPTION", `${identity} belongs to another worker. ${advice}`);
    }

    leaving ||= await isLeaving(path);
    await sleep(POLL_MS);
  }
}

/**
 * Takes the lock, which is a listening socket, and returns the function that frees it. Returns nothing if a sibling has
 * it. To a sibling that connects, the socket says whether this executor is leaving.
 */
async function tryLock(path: string, member: { leaving: boolean }): Promise<(() => void) | undefined> {
  const lock = createServer((socket) => {
    // The sibling may have stopped waiting for the answer.
    socket.on("error", () => socket.destroy());
    socket.end(member.leaving ? "leaving" : "", () => socket.destroy());
  }).unref();
  try {
    await once(lock.listen({ path, exclusive: true }), "listening");
    return () => lock.close();
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "EADDRINUSE") throw error;
    return undefined;
  }
}

function isLeaving(path: string): Promise<boolean> {
  const socket = connect(path).setTimeout(ANSWER_WITHIN_MS);
  for (const event of ["data", "timeout", "error"]) socket.on(event, () => socket.destroy());
  return new Promise((resolve) => socket.on("close", () => resolve(socket.bytesRead > 0)));
}

/**
 * How long `pm2 reload` may wait for the new worker to listen before it stops the old one. pm2 puts each of its options
 * into the environment.
 */
function pm2StopDelayMs(): number {
  const { env } = process;
  if (env.pm_id === undefined) return 0;
  return Number(env.listen_timeout) || Number(env.PM2_GRACEFUL_LISTEN_TIMEOUT) || PM2_LISTEN_TIMEOUT_MS;
}
