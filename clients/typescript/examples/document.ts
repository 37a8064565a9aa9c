/**
 * Shared documents on live objects: a Yjs server for the stock client `y-websocket`. It needs fastify,
 * @fastify/websocket, yjs and lib0, and for its page y-websocket and esbuild.
 *
 * Usage: `shard-manager dev --key 'path:/documents/{key}' -- node document.js`. Then open `http://127.0.0.1:7491`.
 * `POST /documents` creates a document and redirects to its URL, which takes the page, sockets and `DELETE`.
 * It checks nobody's identity.
 */

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import websocket from "@fastify/websocket";
import * as esbuild from "esbuild";
import Fastify from "fastify";
import { join, ShardMiddleware } from "leasehold";
import { create, documents, editors, MAX_MESSAGE_BYTES, remove } from "./document-kind.js";

interface Route {
  Params: { key: string };
}

const START_PAGE = `<!doctype html><title>Documents</title>
<form method="post" action="/documents"><button>New document</button></form>`;
const page = readFileSync(new URL("document.html", import.meta.url));

// The page gets its libraries from this server. A real service bundles them when it is built.
const contents = `export { Doc } from "yjs"; export { WebsocketProvider } from "y-websocket";`;
const resolveDir = fileURLToPath(new URL(".", import.meta.url));
const bundle = await esbuild.build({ stdin: { contents, resolveDir }, bundle: true, format: "esm", write: false });
await esbuild.stop();

const shards = await join(null, { service: "document", kinds: [documents] });
const app = Fastify();
new ShardMiddleware(shards).attach(app.server);
await app.register(websocket, {
  options: { maxPayload: 2 * MAX_MESSAGE_BYTES },
  // The default handler cuts the connection, so a client that is still sending would never read its close code.
  errorHandler(error, socket) {
    console.warn(`a socket failed: ${error}`);
    socket.close(1011);
  },
});
app.addContentTypeParser("application/x-www-form-urlencoded", { parseAs: "string" }, async () => undefined);

app.get("/", (_, reply) => reply.type("text/html").send(START_PAGE));
app.get("/yjs.js", (_, reply) => reply.type("text/javascript").send(bundle.outputFiles[0]?.text));

// No key is used twice. Otherwise a tab with a copy of a deleted document would merge that into the new one.
app.post("/documents", async (_, reply) => {
  const key = randomUUID();
  await create.call(key);
  return reply.redirect(`/documents/${key}`, 303);
});

app.delete<Route>("/documents/:key", async ({ params }, reply) => {
  await remove.call(params.key);
  return reply.code(204).send();
});

app.route<Route>({
  method: "GET",
  url: "/documents/:key",
  handler: (_, reply) => reply.type("text/html").send(page),
  // To check the user, pass a promise as the third argument. An `await` before `accept` would lose Yjs's first message.
  wsHandler: (socket, { params }) => void editors.accept(params.key, socket),
});

await app.listen({ host: process.env.HOST, port: Number(process.env.PORT) });
await shards.runUntilSignal(app.server);
