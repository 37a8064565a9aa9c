// A scriptable application on the TypeScript package. It is the twin of app.py, which describes it.

import { fork } from "node:child_process";
import { once } from "node:events";
import { openSync, writeSync } from "node:fs";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { setTimeout as delay } from "node:timers/promises";
import {
  Fenced,
  join,
  LeaseholdError,
  LeaseOver,
  NotMine,
  QuotaError,
} from "../../../clients/typescript/dist/index.js";

const PROBE_PAUSE = 0.05;
const FOREVER = 600;
const DURATIONS = ["grace", "stall_timeout", "stop_drain", "join_timeout", "prepare_timeout", "call_timeout"];

const plan = JSON.parse(process.argv[2]);
const script = plan.script;
const journal = openSync(plan.journal, "a");
const leases = new Map();
const reservations = new Map();
const prepared = new AbortController();
const callsEnd = new AbortController();
let shards;
let preparations = 0;

const now = () => Number(process.hrtime.bigint()) / 1e9;
const sleep = (seconds, signal) => delay(seconds * 1000, undefined, { signal, ref: seconds < FOREVER });
const aborted = async (signal, giveUp) => signal.aborted || once(signal, "abort", { signal: giveUp });

function log(event, lease, fields) {
  const line = { event, at: now(), host: plan.options.name, pid: process.pid, ...fields };
  if (lease) Object.assign(line, { shard: lease.shard, epoch: lease.epoch, valid_for: lease.validForMs / 1000 });
  const text = JSON.stringify(line, (_, value) => (typeof value === "bigint" ? `bigint ${value}` : value));
  writeSync(journal, `${text.replace(/"bigint (\d+)"/g, "$1")}\n`);
}

function store(event, lease, fails) {
  const at = now();
  return lease.write(() => {
    if (fails) throw new Error("disk gone");
    log(event, lease, { at });
  });
}

async function longWork(lease, signal) {
  await aborted(lease.ending);
  log("task_told", lease);
  try {
    await sleep(script.task === "polite" ? 0.1 : FOREVER, signal);
    log("task_ended", lease);
  } catch (error) {
    await sleep(0.1);
    log("task_cancelled", lease);
    throw error;
  }
}

async function loadShard(lease) {
  leases.set(lease.shard, lease);
  const [why, recorded] = [script.refuse?.[lease.shard], BigInt(script.recorded?.[lease.shard] ?? 0)];
  if (why || lease.epoch <= recorded) {
    log("refusing", lease);
    throw why ? new Error(why) : new Fenced(recorded);
  }
  try {
    await sleep(script.hang?.includes(lease.shard) ? FOREVER : (script.load ?? 0), lease.ending);
  } catch (error) {
    log("broken_off", lease);
    throw error;
  }
  if (script.task) lease.spawn((signal) => longWork(lease, signal));
  log("loaded", lease);
  return String(lease);
}

const handler = {
  onAssigned(lease) {
    log("assigned", lease);
    return loadShard(lease);
  },
  async onRevoked(lease, state) {
    log("revoked", lease);
    try {
      await sleep(script.flush ?? 0);
      await store("flushed", lease, script.fail_flush?.includes(lease.shard) || state !== String(lease));
    } catch (error) {
      log("not_flushed", lease);
      throw error;
    }
  },
  onLost(lease, why) {
    log("lost", lease, { why });
    if (script.fail_lost) throw new Error("a bug in onLost");
  },
  load: () => script.items ?? 0,
};

const preparing = {
  async onPrepare(shard, signal) {
    const state = `preparation ${++preparations}`;
    log("prepare", undefined, { shard });
    if (script.prepare === "fail") throw new Error("cannot read ahead");
    try {
      await aborted(prepared.signal, signal);
    } catch (error) {
      log("broken_off", undefined, { shard });
      throw error;
    }
    return state;
  },
  onPromoted(lease, state) {
    log("promoted", lease, { value: state });
    return loadShard(lease);
  },
};

/** For `catch`: turns an error of this kind into a value. */
const expecting = (kind, value) => (error) => {
  if (error instanceof kind) return value(error);
  throw error;
};

const commands = {
  held: () => shards.held().map((lease) => [lease.shard, lease.epoch]),
  state: () => ({ ready: shards.ready, settled: shards.settled }),
  script: (changes) => void Object.assign(script, changes),
  enter({ shard, key, patience = 0, block = 0, keep = false }) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, block * 1000);
    return new Promise((resolve, reject) => {
      const work = ({ lease }) => {
        resolve({ epoch: lease.epoch });
        return keep && aborted(callsEnd.signal);
      };
      const options = { patienceMs: patience * 1000 };
      const call = key === undefined ? shards.enterShard(shard, work, options) : shards.enter(key, work, options);
      call.catch(expecting(NotMine, ({ reason, owner }) => resolve({ reason, owner: owner?.name }))).catch(reject);
    });
  },
  end_calls: () => callsEnd.abort(),
  end_preparing: () => prepared.abort(),
  async keep_busy({ shard, calls, cost }) {
    for (;;) {
      await sleep(PROBE_PAUSE);
      for (const lease of shards.held().filter((it) => it.shard === shard)) {
        lease.addCost(cost);
        for (let call = 0; call < calls; call++) await commands.enter({ shard });
      }
    }
  },
  shard_of: ({ key }) => shards.shardOf(key),
  owner_of: ({ key }) =>
    shards.ownerOf(key).then(
      (owner) => owner?.name,
      expecting(LeaseholdError, () => null),
    ),
  write: ({ shard, fails }) =>
    store("wrote", leases.get(shard), fails).then(
      () => "written",
      (error) => (error instanceof LeaseOver ? "over" : "failed"),
    ),
  guard: ({ shard }) =>
    leases
      .get(shard)
      .guard(() => sleep(FOREVER))
      .catch(expecting(LeaseOver, () => "over")),
  spawn_failing: ({ shard, why }) => leases.get(shard).spawn(() => Promise.reject(new Error(why))),
  fenced: ({ shard, recorded }) => leases.get(shard).fenced(recorded),
  give_back: ({ shard, why }) => leases.get(shard).giveBack(why),
  unfit: ({ why }) => shards.unfit(why),
  fit: () => shards.fit(),
  metrics: () => shards.metrics(),
  leave: () => shards.leave(),
  exit: () => process.exit(0),
  async reserve({ name, quota = "q", amount = 1, timeout, abandon }) {
    const signal = abandon && AbortSignal.timeout(abandon * 1000);
    try {
      reservations.set(
        name,
        await shards.quotas.reserve(quota, amount, { timeoutMs: timeout && timeout * 1000, signal }),
      );
    } catch (error) {
      return signal?.aborted ? "abandoned" : expecting(QuotaError, ({ code }) => code)(error);
    }
    reservations.get(name).lost.addEventListener("abort", () => log("slot_lost"));
    return "reserved";
  },
  settle({ name, used, cancel }) {
    const reservation = reservations.get(name);
    if (cancel) reservation.cancel();
    else if (used === undefined) reservation.release();
    else reservation.used(used);
  },
  fork: () => fork("-", { execArgv: ["--eval", `setTimeout(() => {}, ${FOREVER * 1000})`] }).pid,
};

async function obey() {
  const run = async (name, values) => commands[name](values);
  for await (const line of createInterface({ input: process.stdin })) {
    const { id, do: name, ...values } = JSON.parse(line);
    run(name, values).then(
      (value) => log("reply", undefined, { id, value }),
      (error) => log("reply", undefined, { id, why: String(error) }),
    );
  }
  process.exit(1);
}

async function probe() {
  const watched = new Set();
  for (;;) {
    for (const lease of shards.held()) watched.add(lease.shard);
    for (const shard of watched) {
      const at = now();
      const call = shards.enterShard(shard, ({ lease }) => log("served", lease, { at }));
      call.catch(expecting(NotMine, () => watched.delete(shard)));
    }
    await sleep(PROBE_PAUSE);
  }
}

async function answer(request, response) {
  await joining;
  const call = shards.enter(request.url.replace("/keys/", ""), () => response.end(plan.options.name));
  await call.catch(expecting(NotMine, (refusal) => refusal.respond(response)));
}

/** The options come as Python's package takes them. */
function translate([name, value]) {
  const camelCase = name.replace(/_./g, (part) => part[1].toUpperCase());
  return DURATIONS.includes(name) ? [`${camelCase}Ms`, value * 1000] : [camelCase, value];
}

const server = createServer({ keepAliveTimeout: FOREVER * 1000 }, answer).listen(0, "127.0.0.1");
await once(server, "listening");
const address = `127.0.0.1:${server.address().port}`;
const options = { address, ...Object.fromEntries(Object.entries(plan.options).map(translate)) };
if (script.handler ?? true) options.handler = { ...handler, ...(script.prepare && preparing) };
const joining = join(plan.managers, options);
try {
  shards = await joining;
  const running = shards.runUntilSignal(server);
  void obey();
  if (script.probe ?? true) void probe();
  log("joined", undefined, { value: address });
  await running;
  process.exit(0);
} catch (error) {
  if (!(error instanceof LeaseholdError)) throw error;
  log("ended", undefined, { value: error.code, why: error.message });
  process.exit(1);
}
