import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { continueOnRead } from "leasehold";
import { kit } from "./support.js";

test("the body of an upload is asked for only if its shard is here", async (t) => {
  const { cluster, shards } = kit();
  const server = createServer((upload, response) => {
    shards.enter("a", async () => response.end(await text(upload))).catch((error) => error.respond(response));
  });
  await once(continueOnRead(server).listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const send = async (): Promise<unknown[]> => {
    const { port } = server.address() as AddressInfo;
    const upload = request({ host: "127.0.0.1", port, method: "PUT", headers: { expect: "100-continue" } });
    upload.on("continue", () => upload.end("body"));
    const [response] = await once(upload, "response");
    const outcome = [response.statusCode, upload.writableEnded, (await text(response)) === "body"];
    upload.destroy();
    return outcome;
  };
  await cluster.assign(0);
  assert.deepEqual(await send(), [200, true, true]);
  await cluster.revoke(0);
  assert.deepEqual(await send(), [421, false, false]);
});
