// The twin of document_unit.py. It also serves `y-websocket` at /keyed/KEY.

import { create, documents, editors } from "../../../../clients/typescript/build/examples/document-kind.js";
import { join, ShardMiddleware } from "../../../../clients/typescript/dist/index.js";
import { app, require } from "./serving.mjs";

const { WebSocketServer } = require("ws");
const Y = await import("../../../../clients/typescript/node_modules/yjs/dist/yjs.mjs");
const LARGE_BODY = { bodyLimit: 64 * 1024 * 1024 };

app.post("/edit/:key", LARGE_BODY, async ({ params, body }) => {
  await create.call(params.key);
  for (const updates of body) {
    await editors.use(params.key, (doc) => {
      for (const update of updates) Y.applyUpdate(doc, Buffer.from(update, "base64"));
    });
  }
  return null;
});

app.post("/copy/:key", LARGE_BODY, async ({ params, body }) => {
  await create.call(params.key);
  await documents.open(params.key, (document) => {
    for (const entry of body) document.log("leasehold.updates").append(entry);
  });
  return null;
});

app.get("/load/:key", async ({ params }) => {
  const began = performance.now();
  const text = await editors.use(params.key, (doc) => doc.getText("text"));
  return [performance.now() - began, text.length];
});

new ShardMiddleware(await join({ kinds: [documents] })).attach(app.server);
const sockets = new WebSocketServer({ server: app.server });
sockets.on("connection", (socket, request) => editors.accept(request.url.split("/")[2], socket));
await app.listen({ port: Number(process.env.PORT), host: process.env.HOST });
