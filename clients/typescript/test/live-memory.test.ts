import assert from "node:assert/strict";
import { test } from "node:test";
import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Kind } from "leasehold";
import { running } from "./chat.js";
import { roundTrip } from "./live.js";
import { until } from "./support.js";

const [ROOMS, TOGETHER, WARM_UP] = [100_000, 500, 10_000];
/** A leak of one small object for each room would be several times this. */
const MAX_GROWTH_BYTES = 1024 * 1024;

setFlagsFromString("--expose-gc");
const collect = runInNewContext("gc");

test("N6, case 112: memory is flat over 100,000 rooms that open and close", async (t) => {
  let ended = 0;
  const kind = new Kind("room", { initial: () => null });
  const rooms = kind.live({
    idleMs: 0,
    load: (_, live) => live.onEnd(() => ended++),
    save() {},
    message(_, connection, data) {
      connection.live.changed();
      connection.send(data);
    },
  });
  const { cluster } = await running([kind]);

  async function visit(from: number, to: number): Promise<number> {
    for (let first = from; first < to; first += TOGETHER) {
      const clients = Array.from({ length: TOGETHER }, (_, at) => cluster.connect(rooms, String(first + at)));
      await Promise.all(clients.map((client) => roundTrip(client)));
      for (const client of clients) client.close();
      await until(() => ended === first + TOGETHER);
    }
    collect();
    return getHeapStatistics().used_heap_size;
  }

  const before = await visit(0, WARM_UP);
  const growth = (await visit(WARM_UP, ROOMS)) - before;
  t.diagnostic(`the heap has grown by ${growth} bytes`);
  assert.ok(growth < MAX_GROWTH_BYTES, `${growth}`);
});
