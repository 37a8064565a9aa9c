/** The parts that all objects of one executor share: the store, the cache, the scheduler and the clocks. */

import type { Clock } from "../../core/clock.js";
import type { HeartbeatWait, HeldShard, Membership, StallWait } from "../../core/interface.js";
import type { Logger } from "../../core/service.js";
import type { Watch } from "../../core/watch/watch.js";
import type { CacheOptions } from "../definitions/api.js";
import { Pacer } from "../pacer.js";
import { Store } from "../store.js";
import { Cache } from "./cache.js";
import { Figures } from "./figures.js";
import { Holds } from "./holds.js";
import { Metrics } from "./metrics.js";
import { Scheduler } from "./scheduler.js";
import { ShardObjects } from "./shard.js";
import { Stopwatches } from "./stopwatches.js";

export interface ObjectsSetup extends CacheOptions {
  readonly storeTimeoutMs?: number;
  /** Unix milliseconds, for alarms. */
  readonly wallClock: () => number;
  /** Measures how long an object is idle, or a turn runs. */
  readonly steadyClock: Clock;
}

/** The handlers and writes of live objects give the event loop a turn after this long at the latest. */
const LONGEST_LIVE_SLICE_MS = 50;

export class OwnerContext {
  readonly membership: Membership;
  readonly stall: StallWait;
  readonly heartbeat: HeartbeatWait;
  readonly logger: Logger;
  readonly watch: Watch;
  readonly holds = new Holds();
  /** The kinds whose objects are documents. */
  readonly documentKinds = new Set<string>();
  readonly store: Store;
  readonly cache: Cache;
  readonly metrics: Metrics;
  readonly figures: Figures;
  readonly pacer = new Pacer();
  readonly livePacer: Pacer;
  readonly scheduler: Scheduler;
  readonly stopwatches: Stopwatches;
  readonly wallClock: () => number;
  readonly steadyClock: Clock;
  /** The assignments that have had objects, until their leases are over. */
  readonly shards = new Map<HeldShard, ShardObjects>();

  constructor(membership: Membership, watch: Watch, setup: ObjectsSetup) {
    this.membership = membership;
    this.stall = membership.stall;
    this.heartbeat = membership.heartbeat;
    this.logger = membership.logger;
    this.watch = watch;
    this.store = new Store(this.logger, setup.storeTimeoutMs);
    this.cache = new Cache(setup, setup.steadyClock);
    this.metrics = new Metrics(this.cache);
    this.figures = new Figures(this.store);
    this.livePacer = new Pacer(LONGEST_LIVE_SLICE_MS, this.heartbeat);
    this.scheduler = new Scheduler(setup);
    this.stopwatches = new Stopwatches(this.store);
    this.wallClock = setup.wallClock;
    this.steadyClock = setup.steadyClock;
  }

  /** The objects of the assignment `held`, whose lease must not be over. */
  objectsOf(held: HeldShard): ShardObjects {
    let objects = this.shards.get(held);
    if (!objects) {
      objects = new ShardObjects(this, held);
      this.shards.set(held, objects);
      held.over.addEventListener("abort", () => this.shards.delete(held));
    }
    return objects;
  }
}
