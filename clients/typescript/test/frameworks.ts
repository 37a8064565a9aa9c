/** Mounts one JSON endpoint on each framework. */

import type { IncomingMessage, Server } from "node:http";
import { createRequire } from "node:module";
import { json } from "node:stream/consumers";
import express from "express";
import Fastify from "fastify";

type Endpoint = (request: IncomingMessage | { raw: IncomingMessage }, body: unknown) => Promise<unknown>;
type Mount = (server: Server, endpoint: Endpoint) => unknown;

function onExpress(create: typeof express): Mount {
  return (server, endpoint) => {
    const app = create().set("env", "test").use(create.json());
    app.post("/", (request, response, next) => {
      endpoint(request, request.body).then((result) => response.json(result), next);
    });
    server.on("request", app);
  };
}

export const FRAMEWORKS: Record<string, Mount> = {
  "node:http": (server, endpoint) =>
    server.on("request", async (request, response) => {
      response.end(JSON.stringify(await endpoint(request, await json(request))));
    }),
  "Express 4": onExpress(createRequire(import.meta.url)("express4")),
  "Express 5": onExpress(express),
  Fastify: (server, endpoint) =>
    Fastify({ serverFactory: (handler) => server.on("request", handler) })
      .post("/", (request) => endpoint(request, request.body))
      .ready(),
};
export const POST = { method: "POST", headers: { "content-type": "application/json" } };
