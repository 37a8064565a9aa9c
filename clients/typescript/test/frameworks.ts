/** Mounts one JSON endpoint on each framework. */

import type { IncomingMessage, Server } from "node:http";
import { createRequire } from "node:module";
import { json } from "node:stream/consumers";
import { getRequestListener, type HttpBindings } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";

declare global {
  /** Hono's types name it, and those of Node.js 20 lack it. */
  type CloseEvent = Event;
}

const express4: typeof express = createRequire(import.meta.url)("express4");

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
  "Express 4": onExpress(express4),
  "Express 5": onExpress(express),
  Fastify: (server, endpoint) =>
    Fastify({ serverFactory: (handler) => server.on("request", handler) })
      .post("/", (request) => endpoint(request, request.body))
      .ready(),
  Hono: (server, endpoint) => {
    const app = new Hono<{ Bindings: HttpBindings }>().post("/", async (c) =>
      c.text(JSON.stringify(await endpoint(c.env.incoming, await c.req.json())) ?? ""),
    );
    server.on("request", getRequestListener(app.fetch));
  },
};
export const POST = { method: "POST", headers: { "content-type": "application/json" } };

type SteppedMount = (server: Server, before: (next: () => void) => void, route: () => Promise<unknown>) => unknown;

function steppedOnExpress(create: typeof express, place: "app" | "route"): SteppedMount {
  return (server, before, route) => {
    const app = create().set("env", "test");
    const step: express.RequestHandler = (_request, _response, next) => before(next);
    if (place === "app") app.use(step);
    app.post(
      "/",
      place === "route" ? [step] : [],
      (_: unknown, response: express.Response, next: express.NextFunction) => {
        route().then((result) => response.json(result), next);
      },
    );
    server.on("request", app);
  };
}

/** These mount a route behind one step of middleware. */
export const STEPPED_FRAMEWORKS: Record<string, SteppedMount> = {
  "Express 4": steppedOnExpress(express4, "route"),
  "Express 5": steppedOnExpress(express, "app"),
  Fastify: (server, before, route) =>
    Fastify({ serverFactory: (handler) => server.on("request", handler) })
      .addHook("preHandler", (_request, _reply, done) => before(done))
      .post("/", route)
      .ready(),
};
