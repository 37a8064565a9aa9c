/** Each worker of `node:cluster` is a member of its own, so no two may share a name or an address. */

import cluster from "node:cluster";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";
import { LeaseholdError } from "./errors.js";

/** Keeps `identity` from this worker's siblings until the returned function is called or the process ends. */
export async function reserveAmongWorkers(identity: string): Promise<() => void> {
  // Only Linux has sockets without a file. Elsewhere the manager refuses the second worker, but later.
  if (!cluster.isWorker || process.platform !== "linux") return () => {};
  const path = `\0leasehold-${process.ppid}-${createHash("sha256").update(identity).digest("hex")}`;
  const lock = createServer((socket) => socket.destroy()).unref();
  try {
    await once(lock.listen({ path, exclusive: true }), "listening");
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "EADDRINUSE") throw error;
    const advice = "Each worker of node:cluster is a member: give each its own port, address and name";
    throw new LeaseholdError("INVALID_OPTION", `${identity} belongs to another worker. ${advice}`);
  }
  return () => lock.close();
}
