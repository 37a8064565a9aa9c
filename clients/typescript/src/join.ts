/** The function `join`: it checks the options, builds an executor, connects it to a holder, and waits for its lease. */

import { assemble } from "./assemble.js";
import { bootClock } from "./core/clock.js";
import { describe, LeaseholdError } from "./core/errors.js";
import { Link } from "./core/link.js";
import { reserveAmongWorkers } from "./core/workers.js";
import { installAdvice, nameThisPackage, packagedBinary } from "./installed.js";
import { definitionsIn } from "./objects/definitions/kind.js";
import { inUserTerms, type JoinOptions, joinOptions } from "./options.js";
import { pretending } from "./pretending.js";
import type { Shards } from "./shards.js";

const BUN_WARNING =
  "leasehold: Bun is not supported; use Node.js. Bun opens WebSockets past the middleware, so a hand-over cannot close " +
  "them in order, and may lose their messages or its flush";

/**
 * Joins the cluster of the `shard-manager up` or `dev` that has started this process, and returns once this executor
 * has a lease. That command sets the managers, the address and the store. Listen on the variables `HOST` and `PORT`.
 * @throws LeaseholdError
 */
export function join<State = undefined>(options?: JoinOptions<State>): Promise<Shards<State>>;
/**
 * Joins the cluster of `managers` (`host:port`, separated by commas; `null` with the option `via`), and returns once
 * this executor has a lease. Callbacks may run before that. The process then stays alive until it leaves.
 * @throws LeaseholdError
 */
export function join<State = undefined>(
  managers: string | readonly string[] | null,
  options: JoinOptions<State>,
): Promise<Shards<State>>;
export async function join<State>(first?: unknown, second?: unknown): Promise<Shards<State>> {
  const { options, wire } = joinOptions<State>(first, second);
  const kinds = definitionsIn(options.kinds);
  if (pretending.join) return pretending.join(options);

  const { handler, logger = console, address = "" } = options;
  if (process.versions.bun) logger.warn(BUN_WARNING);

  const name = options.name ?? address.replace(/[[\]]/g, "").replaceAll(":", "-");
  const objects = options.store ? { ...options, wallClock: Date.now, steadyClock: () => performance.now() } : undefined;
  const parts = assemble({ name, hasUnit: Boolean(wire.unit), handler, logger, clock: bootClock, objects, kinds });
  const { member, shards, watch, secondConnection } = parts;

  const reserved: (() => void)[] = [];
  const giveUpIdentity = (): void => {
    for (const giveUp of reserved) giveUp();
  };

  try {
    // Two workers of `node:cluster` must not share an address or a name. Under a unit (`shard-manager up` or `dev`),
    // the holder refuses the second worker instead, so that the unit learns of it.
    if (!wire.unit) {
      if (address) reserved.push(await reserveAmongWorkers(`address: "${address}"`, member, options.joinTimeoutMs));
      reserved.push(await reserveAmongWorkers(`name: "${name}"`, member, options.joinTimeoutMs));
    }

    const installation = { packagedBinary, installAdvice, nameThisPackage };
    const running = new Link(member, { options, wire, inUserTerms, installation, watch, secondConnection })
      .run()
      .catch((error) => logger.error(`leasehold: could not clean up after the holder: ${describe(error)}`));

    const ended = member.ended.promise.then((error) => error ?? new LeaseholdError("FAILED", "left while joining"));
    const failure = await Promise.race([member.joined.promise, ended]);
    if (failure) {
      await running;
      throw failure;
    }
  } catch (error) {
    giveUpIdentity();
    parts.objects?.close();
    throw error;
  }

  void member.ended.promise.then((error) => {
    giveUpIdentity();
    if (error) logger.error(`leasehold: this process is no longer a member: ${error.message}`);
  });
  return shards;
}
