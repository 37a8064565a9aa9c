// The HTTP server of unit.mjs and stateless.mjs. It has no framework, whose cost would hide ours.

import { createServer } from "node:http";

export function serverFor(works) {
  return createServer((request, response) => {
    const [, , key, work] = request.url.split("/");
    if (!work) return void response.end();
    works[work](key).then(
      (count) => response.end(JSON.stringify(count)),
      (error) => response.writeHead(503).end(String(error)),
    );
  });
}
