/** Connects a worker: a process that calls and reads objects, and holds no shards. */

import { Caller } from "./objects/caller/caller.js";
import { definitionsIn } from "./objects/definitions/kind.js";
import { Pacer } from "./objects/pacer.js";
import { Store } from "./objects/store.js";
import { Encoding } from "./objects/values/encoding.js";
import { type ConnectOptions, workerOptions } from "./options.js";
import { pretending } from "./pretending.js";
import { WorkerLink } from "./worker.js";

/** A worker's connection to a cluster, as `connect` returns it. */
export interface Client extends AsyncDisposable {
  /** Ends followers and watchers, and stops the holder. Calls that are under way end as `OutcomeUnknown`. */
  close(): Promise<void>;
}

/**
 * Lets this process call, read and follow the objects of `kinds` in the cluster of the `shard-manager up --worker` or
 * `dev run` that has started it. That command sets the managers and the store.
 * @throws LeaseholdError
 */
export function connect(options?: Partial<ConnectOptions>): Promise<Client>;
/**
 * Lets this process call, read and follow the objects of `kinds` in the cluster of `managers` (`host:port`, separated
 * by commas; `null` with the option `via`). Connecting does not wait for a manager. Instead each call waits for one,
 * until that call's timeout. The process stays alive until it closes the client.
 * @throws LeaseholdError
 */
export function connect(managers: string | readonly string[] | null, options: ConnectOptions): Promise<Client>;
export async function connect(first?: unknown, second?: unknown): Promise<Client> {
  const { options, wire } = workerOptions(first, second);
  const definitions = definitionsIn(options.kinds);
  const { logger = console, kinds } = options;

  if (pretending.join) {
    const shards = await pretending.join({ kinds, logger });
    return clientOf(() => shards.leave());
  }

  const store = new Store(logger);
  const caller = new Caller(store, new Pacer());
  const link = new WorkerLink(store, logger, wire, options.joinTimeoutMs);
  for (const kind of definitions) {
    kind.bind({ caller, encoding: new Encoding(kind.options) });
  }

  await link.start();
  return clientOf(() => link.close());
}

function clientOf(close: () => Promise<void>): Client {
  return { close, [Symbol.asyncDispose]: close };
}
