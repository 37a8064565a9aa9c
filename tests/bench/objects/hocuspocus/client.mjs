// Opens documents with the stock client of each server. Usage: PORT.
// POST takes { server, address, key }, and returns the milliseconds until the client is synced, and its text's length.

import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { HocuspocusProvider } from "@hocuspocus/provider";
import { WebsocketProvider } from "y-websocket";
import * as Y from "yjs";

async function open({ server, address, key }) {
  const document = new Y.Doc();
  const began = performance.now();
  const provider =
    server === "hocuspocus"
      ? new HocuspocusProvider({ url: `ws://${address}`, name: key, document })
      : new WebsocketProvider(`ws://${address}/keyed`, key, document, { disableBc: true });
  await new Promise((synced) => provider.on("synced", synced));

  const result = [performance.now() - began, document.getText("text").length];
  provider.destroy();
  document.destroy();
  return result;
}

createServer(async (request, response) => {
  response.end(JSON.stringify(request.method === "POST" ? await open(await json(request)) : true));
}).listen(Number(process.argv[2]), "127.0.0.1");
