import assert from "node:assert/strict";
import { test } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Kind } from "leasehold";
import { CachedObject } from "#internal/objects/owner/object";
import { running } from "./chat.js";
import { roundTrip } from "./live.js";
import { turns } from "./serving.js";
import { until } from "./support.js";

const ROOMS = 500;

setFlagsFromString("--expose-gc");
const collect = runInNewContext("gc");

test("N6, case 112: nothing stays in memory of rooms that open and close", async (t) => {
  const watched: WeakRef<object>[] = [];
  const watch = (target: object) => watched.push(new WeakRef(target));

  // A mock would keep each object that it was called on.
  const { pin } = CachedObject.prototype;
  CachedObject.prototype.pin = function (this: CachedObject) {
    watch(this);
    pin.call(this);
  };
  t.after(() => {
    CachedObject.prototype.pin = pin;
  });

  let ended = 0;
  const kind = new Kind("room", { initial: () => null });
  const rooms = kind.live({
    idleMs: 0,
    load(_, live) {
      watch(live);
      live.onEnd(() => ended++);
    },
    connect: (_, connection) => watch(connection),
    save() {},
    message(_, connection, data) {
      connection.live.changed();
      connection.send(data);
    },
  });
  const { cluster } = await running([kind]);

  async function visit(key: string): Promise<void> {
    const client = cluster.connect(rooms, key);
    await roundTrip(client);
    client.close();
  }

  await Promise.all(Array.from({ length: ROOMS }, (_, at) => visit(String(at))));
  await until(() => ended === ROOMS);
  await turns();
  collect();

  // A timer that all rooms share may keep the latest one.
  const survivors = new Set(watched.map((reference) => reference.deref()).filter(Boolean));
  assert.ok(watched.length >= 3 * ROOMS);
  assert.ok(survivors.size < 10, `${survivors.size} objects have survived`);
});
